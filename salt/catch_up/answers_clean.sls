{#- Removes what only the master and the managers have. -#}
catch_up.answers_clean:
  service.dead:
    - name: rpiomega-revisions.socket
    - enable: False
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-revisions.socket
      - /etc/systemd/system/rpiomega-revisions@.service
    - require:
      - service: catch_up.answers_clean
