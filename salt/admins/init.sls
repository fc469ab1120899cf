{#- There is no clean.sls: the admins must still be able to log in to a board after its reset. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set users = omega.users %}

{% if users.authorized_keys or users.revoked_keys %}
admins.keys:
  admin_keys.managed:
    - name: {{ users.admin | json }}
    - authorized: {{ users.authorized_keys | json }}
    - revoked: {{ users.revoked_keys | json }}
{% endif %}
