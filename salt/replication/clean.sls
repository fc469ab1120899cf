{#- Stops the replicated apps and their daemon, and unmounts the pool. Its image is kept, with the apps' data. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

replication.clean.services:
  service.dead:
    - names: [rpiomega-replication, rpiomega-fence]  # in this order, because the first upholds the second
    - enable: False

replication.clean.pool:
  cmd.run:
    - name: umount --lazy {{ omega.replication.pool }} && rmdir {{ omega.replication.pool }}
    - onlyif: mountpoint -q {{ omega.replication.pool }}
    - require:
      - service: replication.clean.services

replication.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-replication.service
      - /etc/systemd/system/rpiomega-fence.service
      - {{ omega.consul.programs }}/pool.sh
      - {{ omega.replication.settings }}
      - /var/lib/rpiomega/replicas
    - require:
      - service: replication.clean.services
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: replication.clean.files
