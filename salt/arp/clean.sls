{#- Returns to the kernel's defaults, and then to the owner's settings if there are any. -#}
{% set settings = '/net/ipv4/conf/all' %}

arp.clean.config:
  file.absent:
    - name: /etc/sysctl.d/zz-rpiomega-arp.conf
  cmd.run:
    - name: >-
        echo 0 > /proc/sys{{ settings }}/arp_ignore && echo 0 > /proc/sys{{ settings }}/arp_announce &&
        /lib/systemd/systemd-sysctl --prefix={{ settings }}/arp_ignore --prefix={{ settings }}/arp_announce
    - onchanges:
      - file: arp.clean.config
