{#- restic and its credentials, without the timers. A new board gets only this until it is restored: a backup of its
    empty volumes would count as the node's latest. -#}
{% from 'rpiomega/map.jinja' import omega, roles with context %}

{% set has_secrets = 'rpiomega_secrets' in pillar %}
{% set enabled = omega.backup.enabled %}

{% if has_secrets and enabled %}
backup.restic:
  backup.restic_installed:
    - version: {{ omega.backup.restic.version | json }}
    - sha256: {{ omega.backup.restic.sha256 | json }}
    - mirror: {{ omega.backup.restic.mirror | json }}

{# The state reads the secrets from the pillar, so they never appear in the rendered SLS. -#}
backup.files:
  backup.configured:
    - name: /etc/rpiomega/backup
    - settings: {{ omega.backup | json }}
    - require:
      - backup: backup.restic
{% endif %}

{% if has_secrets and enabled and 'master' in roles %}
backup.repositories:
  backup.repositories_present:
    - name: /etc/rpiomega/backup
    {#- Another node may still be installing the server. #}
    - server_timeout: {{ 10 if omega.backup.node == grains['id'] else 180 }}
    - require:
      - backup: backup.files
{% endif %}

{% if has_secrets and not enabled %}
backup.files:
  backup.unconfigured:
    - name: /etc/rpiomega/backup
{% endif %}
