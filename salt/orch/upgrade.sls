{#- Upgrade the cluster one node at a time: run `salt-run state.orch orch.upgrade` on the master. The pillar key
    `upgrade` holds the arguments of upgrade.run. The master is not rebooted; the result lists the remaining steps. -#}
{% from 'rpiomega/map.jinja' import master_name, omega with context %}

upgrade.modules:
  salt.function:
    - name: saltutil.sync_all
    - tgt: {{ omega.nodes | list | json }}
    - tgt_type: list
    - failhard: True

upgrade.run:
  salt.function:
    - name: upgrade.run
    - tgt: {{ master_name | json }}
    - kwarg: {{ dict({'by': 'salt-run state.orch'}, **pillar.get('upgrade', {})) | json }}
