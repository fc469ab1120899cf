{#- The registry for the images that `rpiomega deploy` builds. The pillar has its secrets only after the first build. -#}
{% from 'rpiomega/map.jinja' import omega, master, roles, docker with context %}
{% set registry = omega.registry %}
{% set enabled = 'registry' in pillar.get('rpiomega_secrets', {}) %}

{% if enabled %}
include:
  - packages.dpkg
  {% if 'master' in roles %}
  - registry.server
  {% endif %}

{#- Docker reads these files for each request, and trusts the CA only for this address and port. #}
{% for access, port in registry.ports.items() %}
registry.ca.{{ access }}:
  file.managed:
    - name: /etc/docker/certs.d/{{ master.address }}:{{ port }}/rpiomega.crt
    - contents_pillar: rpiomega_secrets:registry:ca
    - makedirs: True
{% endfor %}

{% if 'manager' in roles %}
{#- `docker stack deploy --with-registry-auth` passes this login to the nodes that run a service. #}
registry.login.pull:
  file.serialize:
    - name: /root/.docker/config.json
    - serializer: json
    - dataset_pillar: rpiomega_secrets:registry:logins:pull
    - merge_if_exists: True
    - show_changes: False
    - mode: '0600'
    - makedirs: True

registry.login.push:
  file.serialize:
    - name: {{ registry.push_config }}/config.json
    - serializer: json
    - dataset_pillar: rpiomega_secrets:registry:logins:push
    - show_changes: False
    - mode: '0600'
    - makedirs: True

{#- Without the plugin, as on Debian 12, `docker build` uses the legacy builder. #}
{% set buildx = registry.buildx[docker.source] %}
{% set plugin = '/usr/libexec/docker/cli-plugins/docker-buildx' %}
{% if not salt['file.file_exists'](plugin) and salt['cmd.run_stdout'](['apt-cache', 'madison', buildx]) %}
registry.buildx:
  pkg.installed:
    - name: {{ buildx }}
    - install_recommends: False
{% endif %}
{% else %}
registry.login.push:
  file.absent:
    - name: {{ registry.push_config }}
{% endif %}
{% endif %}
