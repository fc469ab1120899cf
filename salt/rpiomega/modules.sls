{#- Sync the node's modules before anything uses them, but only if their digest differs from the master's. The bootstrap
    disables Salt's autoload_dynamic_modules, which requests every file on every apply and takes longer than all states
    together. The sync runs at render time, because a state would do nothing with test=True. If rpiomega_modules.py is
    damaged there is no digest, which also triggers a sync. -#}
{% if not opts.get('autoload_dynamic_modules', True) %}
{% set served = pillar.get('rpiomega_modules') %}
{% set installed = salt['file.file_exists'](opts.extension_modules ~ '/modules/rpiomega_modules.py') %}
{% set digest = salt.get('rpiomega_modules.digest') if installed else none %}
{% if not served or not digest or digest() != served %}
{#- The archive installs itself: see omega.core.modules. Without it, Salt fetches the files one by one. #}
{% set archive = served and salt['cp.cache_file']('salt://rpiomega-modules-' ~ served ~ '.zip') %}
{% if not archive or salt['cmd.retcode']([grains.pythonexecutable, '-I', archive, opts.extension_modules], python_shell=False) %}
{% do salt['saltutil.sync_all'](saltenv='base', refresh=False) %}
{% endif %}
{% if archive %}{% do salt['file.remove'](archive) %}{% endif %}
{#- Refresh the running minion too: to find an unknown name it would load every module (see rpiomega_job). #}
{% do salt['saltutil.refresh_modules']() %}

rpiomega.modules:
  test.nop:
    - name: the modules of this node are those of its master
    - order: first
    - force_reload_modules: True
{% endif %}
{% do salt['rpiomega_job.forget']() %}
{% endif %}
