# `make lint` builds the documentation; `.venv/bin/mkdocs serve` previews it.
site_name: rpiomega
site_description: Turns a handful of Raspberry Pis into one cluster
site_dir: build/docs
theme: readthedocs
hooks: [docs/code_links.py]
exclude_docs: |
  *.py
  __pycache__/

# With --strict, each warning fails the build.
validation:
  nav:
    omitted_files: warn
    not_found: warn
    absolute_links: warn
  links:
    not_found: warn
    anchors: warn
    absolute_links: warn
    unrecognized_links: warn

nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - Computing tutorial: computing.md
  - Lessons:
      - learn/lessons.md
      - learn/salt-state.md
      - learn/election.md
      - learn/quorum.md
      - learn/partition.md
      - learn/scaling.md
      - learn/salt-function.md
  - How-to guides:
      - how-to/boards.md
      - how-to/network.md
      - how-to/new-router.md
      - how-to/firewall.md
      - how-to/address.md
      - how-to/dns-dhcp.md
      - how-to/apps.md
      - how-to/updates.md
      - how-to/jobs.md
      - how-to/popular-apps.md
      - how-to/files.md
      - how-to/site-folder.md
      - how-to/import.md
      - how-to/export.md
      - how-to/stacks.md
      - how-to/build.md
      - how-to/ci.md
      - how-to/ingress.md
      - how-to/proxy.md
      - how-to/away.md
      - how-to/public.md
      - how-to/names.md
      - how-to/dashboard.md
      - how-to/monitoring.md
      - how-to/replication.md
      - how-to/backup.md
      - how-to/backup-databases.md
      - how-to/backup-disk.md
      - how-to/backup-keys.md
      - how-to/backup-repair.md
      - how-to/restore.md
      - how-to/disaster-recovery.md
      - how-to/rebuild.md
      - how-to/try.md
      - how-to/nodes.md
      - how-to/cloud.md
      - how-to/admins.md
      - how-to/stolen-board.md
      - how-to/maintenance.md
      - how-to/upgrade.md
      - how-to/reset.md
      - how-to/salt.md
      - how-to/masterless.md
      - how-to/troubleshooting.md
      - how-to/setup-errors.md
  - Reference:
      - reference/commands.md
      - reference/site.md
      - reference/states.md
      - reference/salt-functions.md
      - reference/formats.md
      - reference/input-limits.md
      - reference/app-rules.md
      - reference/update-rules.md
      - reference/ingress-rules.md
      - reference/replication-rules.md
      - reference/backup-rules.md
      - reference/first-backup.md
      - reference/restore-rules.md
      - reference/alert-rules.md
      - reference/metrics.md
      - reference/verify.md
      - reference/lab.md
  - Explanation:
      - explanation/architecture.md
      - explanation/supervisor.md
      - explanation/data.md
      - explanation/failover.md
      - explanation/reliability.md
      - security.md
      - explanation/benchmarks.md
      - explanation/limits.md
