{% from 'rpiomega/map.jinja' import omega with context %}

minion.clean.queues:
  file.absent:
    - names:
      - {{ omega.minion.queues_config }}
      {%- if salt['file.is_link'](omega.minion.queues) %}
      - {{ omega.minion.queues }}
      {%- endif %}
