{#- The end of a highstate, also after the owner's states. -#}
{% if opts.file_client != 'local' %}
catch_up.applied:
  revision.recorded:
    - name: states
    - order: last
{% endif %}
