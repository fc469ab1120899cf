{% from 'rpiomega/map.jinja' import docker with context %}
{% set known = {'Debian': 'debian', 'Ubuntu': 'ubuntu'} %}
{% set distribution = known.get(grains['os'], docker.repository_of.get(grains['oscodename'])) %}

docker.repository:
  {% if docker.source != 'vendor' %}
  apt_repository.absent:
    - name: docker
    - require:
      - docker_engine: docker.install
  {% elif grains['os'] == 'Raspbian' %}
  test.fail_without_changes:
    - comment: >-
        {{ grains['id'] }}: Docker's repository has packages for 32-bit Raspberry Pi OS up to release 28 only: set
        `docker: {source: distribution}` at nodes.{{ grains['id'] }} of the site file, or install the 64-bit OS
    - require_in:
      - docker_engine: docker.install
  {% elif not distribution %}
  test.fail_without_changes:
    - comment: >-
        {{ grains['id'] }}: this formula does not know whether Docker's packages for Debian or for Ubuntu fit
        {{ grains['os'] }} {{ grains['oscodename'] }}: set `docker: {source: distribution}` at
        nodes.{{ grains['id'] }} of the site file
    - require_in:
      - docker_engine: docker.install
  {% else %}
  apt_repository.present:
    - name: docker
    - uri: {{ (docker.repository.uri ~ '/' ~ distribution) | json }}
    - suite: {{ grains['oscodename'] }}
    - components: [stable]
    - key_url: {{ docker.repository.key_url | json }}
    - fingerprint: '{{ docker.repository.fingerprint }}'
    - also: {{ docker.vendor_places | json }}
    - require_in:
      - docker_engine: docker.install
  {% endif %}
