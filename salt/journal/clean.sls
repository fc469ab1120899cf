journal.clean.config:
  file.absent:
    - name: /etc/systemd/journald.conf.d/zz-rpiomega.conf
  module.run:
    - service.restart:
      - name: systemd-journald
    - onchanges:
      - file: journal.clean.config
