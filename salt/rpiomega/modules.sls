{#- Sync the node's modules before anything uses them, but only if their digest differs from the master's. The bootstrap
    disables Salt's autoload_dynamic_modules, which requests every file on every apply and takes longer than all states
    together. The sync runs at render time, because a state would do nothing with test=True. If rpiomega_modules.py is
    damaged there is no digest, which also triggers a sync. -#}
{% if not opts.get('autoload_dynamic_modules', True) %}
{% set package = pillar.get('rpiomega_package', {}) %}
{% set installed = salt['file.file_exists'](opts.extension_modules ~ '/modules/rpiomega_modules.py') %}
{% set digest = salt.get('rpiomega_modules.digest') if installed else none %}
{% if not package.get('modules') or not digest or digest() != package.modules %}
{#- The package installs itself (omega.board.formula.package), and stays in the cache for rpiomega.library. Without it, Salt
    fetches the modules one by one, from all environments of the top file: it deletes those that it has not fetched. #}
{% set archive = package.get('source') and salt['cp.get_file'](package.source, opts.cachedir ~ '/rpiomega-package.zip') %}
{% if not archive or salt['cmd.retcode']([grains.pythonexecutable, '-I', archive, opts.extension_modules], python_shell=False) %}
{% do salt['saltutil.sync_all'](refresh=False) %}
{% endif %}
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
