{#- Removes the b2 command and this node's key. The key files in the master's secrets are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set env_file = '/etc/rpiomega/b2.env' %}

{#- An account file with another key is the user's own. #}
{% for file in ['.config/b2/account_info', '.b2_account_info'] %}
{% set path = '~' ~ omega.users.admin ~ '/' ~ file %}
b2.clean.account.{{ loop.index }}:
  file.absent:
    - name: {{ path | json }}
    - onlyif: sed -n 's/^B2_APPLICATION_KEY_ID=//p' {{ env_file }} | grep -qsFf - {{ path }}
{% endfor %}

b2.clean.link:
  file.absent:
    - name: /usr/local/bin/b2
    - onlyif: readlink /usr/local/bin/b2 | grep -q ^{{ omega.b2.venv }}

b2.clean.files:
  file.absent:
    - names:
      - {{ omega.b2.venv }}
      - {{ env_file }}
