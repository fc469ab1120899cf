{#- Once a state run has been queued, an idle minion creates and deletes a lock file three times a second (salt/minion.py,
    process_state_queue). Keep that off the card. In memory, no lock outlasts a power cut either. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

{% if opts.file_client != 'local' %}
{%- set linked = salt['file.is_link'](omega.minion.queues) and salt['file.directory_exists'](omega.minion.queues) %}
minion.queues:
  file.managed:
    - name: {{ omega.minion.queues_config }}
    - makedirs: True
    - contents: |
        # Written by rpiomega.
        d /run/rpiomega-salt-queues 0700 root root -
        L+ {{ omega.minion.queues }} - - - - /run/rpiomega-salt-queues
        # A power cut can lose it if /var/log is in memory. Salt would recreate it so that its master cannot start.
        d /var/log/salt 0755 root root -
  cmd.run:
    - name: systemd-tmpfiles --create {{ omega.minion.queues_config }}
    - {{ 'onchanges' if linked else 'require' }}:
      - file: minion.queues
{% endif %}
