{#- Removes the page from this node. Flask and Waitress are kept. -#}
dashboard.page_clean:
  service.dead:
    - names: [rpiomega-dashboard.socket, rpiomega-dashboard.service]
    - enable: False
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-dashboard.socket
      - /etc/systemd/system/rpiomega-dashboard.service
      - /etc/rpiomega/dashboard.password
      - /etc/rpiomega/dashboard.key
    - require:
      - service: dashboard.page_clean
