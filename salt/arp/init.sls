{#- By default, Linux answers ARP on every interface for the addresses of all interfaces. With a cable and Wi-Fi in one
    network, traffic for the node's, the ingress's and the apps' addresses would then often arrive by Wi-Fi.
    Source: the kernel's Documentation/networking/ip-sysctl.rst. -#}
{% from 'rpiomega/map.jinja' import node with context %}
{% set config = '/etc/sysctl.d/zz-rpiomega-arp.conf' %}
{% set settings = '/proc/sys/net/ipv4/conf/all' %}

{% if not (node.get('remote') or node.get('cloud')) %}
arp.config:
  file.managed:
    - name: {{ config }}
    - makedirs: True
    - mode: '0644'
    - contents: |
        # Written by rpiomega. An interface answers only for its own addresses, and asks only in their name.
        net.ipv4.conf.all.arp_ignore = 1
        net.ipv4.conf.all.arp_announce = 2

arp.in_force:
  cmd.run:
    - name: echo 1 > {{ settings }}/arp_ignore && echo 2 > {{ settings }}/arp_announce
    - onchanges:
      - file: arp.config
{% endif %}
