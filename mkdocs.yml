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
  - How-to guides:
      - how-to/boards.md
      - how-to/apps.md
      - how-to/popular-apps.md
      - how-to/names.md
      - how-to/updates.md
      - how-to/jobs.md
      - how-to/import.md
      - how-to/proxy.md
      - how-to/export.md
      - how-to/backup.md
      - how-to/restore.md
      - how-to/replication.md
      - how-to/nodes.md
      - how-to/monitoring.md
      - how-to/access.md
      - how-to/salt.md
      - how-to/cloud.md
      - how-to/troubleshooting.md
  - Lessons:
      - learn/lessons.md
      - learn/salt-state.md
      - learn/election.md
      - learn/quorum.md
      - learn/partition.md
      - learn/scaling.md
      - learn/salt-function.md
  - Reference:
      - reference/commands.md
      - reference/site.md
      - reference/compose.md
      - reference/states.md
      - reference/formats.md
      - reference/lab.md
  - Explanation:
      - explanation/architecture.md
      - explanation/data.md
      - security.md
      - explanation/benchmarks.md
      - explanation/limits.md
