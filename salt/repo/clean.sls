{#- Stops updating the master's formula. The checkout is kept. Only a running minion has schedules. -#}
{% if opts.file_client != 'local' %}
repo.clean.schedule:
  schedule.absent:
    - name: rpiomega-formula
{% endif %}
