{#- Removes the registry and its images, which `rpiomega deploy` can build again. The packages are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

registry.clean.services:
  service.dead:
    - names: [rpiomega-registry@pull, rpiomega-registry@push]
    - enable: False
    - onlyif: test -e {{ omega.registry.unit }}

registry.clean.files:
  file.absent:
    - names:
      - {{ omega.registry.unit }}
      - {{ omega.registry.config }}
      - {{ omega.registry.storage }}
      - {{ omega.registry.push_config }}
    - require:
      - service: registry.clean.services

registry.clean.ca:
  cmd.run:
    - name: rm /etc/docker/certs.d/*/rpiomega.crt
    - onlyif: ls /etc/docker/certs.d/*/rpiomega.crt
