{#- Removes the timer of the unattended updates, and their journal. -#}
updates.clean:
  service.dead:
    - names: [rpiomega-auto-update.timer, rpiomega-auto-update.service]
    - enable: False
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-auto-update.service
      - /etc/systemd/system/rpiomega-auto-update.timer
      - /var/lib/rpiomega/auto-update.json
    - require:
      - service: updates.clean
