{#- Removes the resolver of the apps. The package dnsmasq-base is kept: NetworkManager may use it. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

names.resolver_clean:
  service.dead:
    - name: rpiomega-resolver
    - enable: False
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-resolver.service
      - {{ omega.names.ca.rpartition('/')[0] }}
    - require:
      - service: names.resolver_clean
