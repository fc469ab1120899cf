{#- Stops the cluster's security updates and reboots. apt's own timers stay enabled. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

upgrades.clean.reboot:
  service.dead:
    - name: rpiomega-reboot.timer
    - enable: False

{#- files/apt.conf records whether the state has installed the package. #}
upgrades.clean.package:
  pkg.purged:
    - name: unattended-upgrades
    - onlyif: grep -qs 'unattended-upgrades came with' {{ omega.upgrades.config }}

upgrades.clean.files:
  file.absent:
    - names:
      - {{ omega.upgrades.config }}
      - /etc/systemd/system/apt-daily-upgrade.timer.d/rpiomega.conf
      - /etc/systemd/system/apt-daily-upgrade.service.d/rpiomega.conf
      - /etc/systemd/system/apt-daily.service.d/rpiomega.conf
      - /var/lib/apt/periodic/update-stamp.rpiomega-failed
      - /var/lib/apt/periodic/upgrade-stamp.rpiomega-failed
      - /etc/systemd/system/rpiomega-reboot.timer
      - /etc/systemd/system/rpiomega-reboot.service
      - /usr/local/lib/rpiomega/unattended-apt.conf
      - /usr/local/lib/rpiomega/can-reboot
    - require:
      - service: upgrades.clean.reboot
      - pkg: upgrades.clean.package
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: upgrades.clean.files
