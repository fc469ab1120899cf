{#- The end of a highstate, also after the owner's states. -#}
{% if opts.file_client != 'local' %}
catch_up.applied:
  revision.recorded:
    - name: states
    - order: last
    {#- Salt adds this, in ten-thousandths, to the order: so it also sees the results of other `last` states. #}
    - name_order: 9999
{% endif %}
