"""
Unattended updates, on the master: `policy` decides, `run` acts, `journal` remembers, and `notices` tells the owner.

salt/updates starts `app.auto_update`, which uses the same plan as `rpiomega update`.
"""
