journal.clean.config:
  file.absent:
    - name: /etc/systemd/journald.conf.d/zz-rpiomega.conf
  cmd.run:
    - name: systemctl try-restart systemd-journald
    - onchanges:
      - file: journal.clean.config
