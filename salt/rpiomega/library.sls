{#- The modules of omega.core that programs outside Salt import: the apps' supervisor, and the collector of metrics. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set modules = [
    'app_runtime', 'app_version', 'constraints', 'dockerd', 'errors', 'files', 'job', 'layout', 'local_api', 'mounts',
    'polling', 'process', 'quorum', 'rfc3339', 'routes', 'service_data', 'timer'] %}

rpiomega.library:
  file.recurse:
    - name: {{ omega.consul.programs }}/omega/core
    - source: salt://_utils/omega/core
    - include_pat: 'E@^({{ modules | join("|") }})\.py$'
    - dir_mode: '0755'
    - file_mode: '0644'
