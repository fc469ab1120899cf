{#- The modules of omega.core that programs outside Salt import: the apps' supervisor, replication, and metrics. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set modules = [
    'app_runtime', 'app_updates', 'app_version', 'constraints', 'consul_agent', 'dockerd', 'errors', 'events', 'files',
    'image_pull', 'job', 'layout', 'lease', 'local_api', 'local_names', 'mounts', 'polling', 'process', 'prometheus',
    'quorum', 'replicas', 'rfc3339', 'routes', 'schema', 'service_data', 'silence', 'stack_record', 'timer', 'urls'] %}

rpiomega.library:
  file.recurse:
    - name: {{ omega.consul.programs }}/omega/core
    - source: salt://_utils/omega/core
    - include_pat: 'E@^({{ modules | join("|") }})\.py$'
    - dir_mode: '0755'
    - file_mode: '0644'
