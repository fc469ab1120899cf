{% from 'rpiomega/map.jinja' import omega with context %}
{% import 'journal/ramlog.jinja' as ramlog %}

{{ ramlog.switch('journal.clean.ramlog', omega.journal.ramlog, enabled=true) }}

journal.clean.config:
  file.absent:
    - name: /etc/systemd/journald.conf.d/zz-rpiomega.conf
  module.run:
    - service.restart:
      - name: systemd-journald
    - onchanges:
      - file: journal.clean.config
