{#- Leaves Consul gracefully; apply swarm.clean first. The master's snapshots and the cluster's secrets are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set consul = omega.consul %}

{% if salt['cmd.retcode']('docker container inspect ' ~ consul.container, python_shell=True, ignore_retcode=True) == 0 %}
consul.clean.agent:
  consul_agent.absent:
    - name: {{ consul.container }}
    - marker: {{ consul.marker }}
    - failhard: True
{% endif %}

consul.clean.units:
  service.dead:
    - names:
      - rpiomega-consul-health.service
      - rpiomega-consul-snapshot.timer
    - enable: False

consul.clean.volume:
  cmd.run:
    - name: docker volume rm {{ consul.volume }}
    - onlyif: docker volume inspect {{ consul.volume }}

consul.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-consul-health.service
      - /etc/systemd/system/rpiomega-consul-snapshot.service
      - /etc/systemd/system/rpiomega-consul-snapshot.timer
      - {{ consul.config_dir }}
      - {{ consul.kept_state }}
    - require:
      - service: consul.clean.units
      - cmd: consul.clean.volume
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: consul.clean.files
