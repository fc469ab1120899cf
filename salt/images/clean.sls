{#- Removes the registry and its images, which `rpiomega deploy` can build again. The packages are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

images.clean.services:
  service.dead:
    - names: [rpiomega-registry@pull, rpiomega-registry@push]
    - enable: False
    - onlyif: test -e {{ omega.images.unit }}

images.clean.files:
  file.absent:
    - names:
      - {{ omega.images.unit }}
      - {{ omega.images.config }}
      - {{ omega.images.storage }}
      - {{ omega.images.push_config }}
    - require:
      - service: images.clean.services

images.clean.ca:
  cmd.run:
    - name: rm /etc/docker/certs.d/*/rpiomega.crt
    - onlyif: ls /etc/docker/certs.d/*/rpiomega.crt
