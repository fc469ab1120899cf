{#- Stops serving the backup disk. The repositories on it and the distribution's package are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

backup.server_clean.service:
  service.dead:
    - name: rpiomega-rest-server
    - enable: False

backup.server_clean.files:
  file.absent:
    - names:
      - {{ omega.rest_server.settings }}
      - {{ omega.rest_server.marker }}
      - {{ omega.rest_server.folder }}
      - {{ omega.rest_server.unit }}
    - require:
      - service: backup.server_clean.service
