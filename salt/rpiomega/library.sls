{#- The packages that programs outside Salt import: the apps' supervisor, replication, and metrics. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

rpiomega.library:
  file.recurse:
    - name: {{ omega.consul.programs }}/omega
    - source: salt://_utils/omega
    - include_pat: 'E@^(core|apps)/.*\.py$'
    - dir_mode: '0755'
    - file_mode: '0644'
