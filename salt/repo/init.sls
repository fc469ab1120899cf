{% from 'rpiomega/map.jinja' import omega with context %}

{#- The state fails and keeps the active revision on local edits, rewritten history or rendering errors. -#}
repo.formula:
  formula.followed:
    - name: {{ omega.formula.path }}
    - remote: {{ (omega.formula.remote or omega.formula.local_remote) | json }}
    - rev: {{ omega.formula.branch | json }}
    - signers: {{ omega.formula.signers | json }}
    {#- Set on the command line, for a single run. #}
    - allow_rewrite: {{ (pillar.get('allow_rewrite') is sameas true) | json }}

{% if omega.formula.every %}
repo.schedule:
  schedule.present:
    - name: rpiomega-formula
    - function: state.apply
    - job_args: [repo]
    {#- Run despite pillar errors: a site file for a newer formula must not block the update to that formula. #}
    - job_kwargs:
        force: True
    - minutes: {{ omega.formula.every }}
    {#- Otherwise Salt would start the job immediately, during the apply that adds it. #}
    - run_on_start: False
    - splay: 30
    - maxrunning: 1
{#- If the site file is unreadable, `force` runs this SLS without a pillar. Keep the schedule in that case. #}
{% elif pillar.get('rpiomega') and 'rpiomega-formula' in salt['schedule.list'](return_yaml=False, offline=True) %}
repo.schedule:
  schedule.absent:
    - name: rpiomega-formula
{% endif %}
