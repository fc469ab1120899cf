{#- Removes the supervisor's files and the apps' versions. The apps' data and the packages are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

apps.clean:
  file.absent:
    - names:
      - {{ omega.consul.programs }}/supervisor.sh
      - {{ omega.consul.programs }}/supervise-app
      - {{ omega.consul.programs }}/omega
      - {{ omega.apps.versions }}
