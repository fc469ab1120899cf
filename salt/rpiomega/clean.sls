{#- Removes the library. Apply it after the clean states of the daemons. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

rpiomega.clean:
  file.absent:
    - names:
      - {{ omega.consul.programs }}/omega
      - {{ omega.consul.programs }}/current
      - {{ omega.consul.programs }}/versions
