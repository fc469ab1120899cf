{% from 'rpiomega/map.jinja' import docker with context %}
{#- Schedules need a running minion, so salt-ssh and masterless nodes get none. -#}
{% if docker.unused_images and opts.file_client != 'local' %}
docker.images:
  schedule.present:
    - name: rpiomega-images
    - function: rpiomega_job.run
    - job_kwargs: {function: docker_engine.prune_images, days: {{ docker.unused_images }}}
    - hours: 12
    - run_on_start: False
    - splay: 600
    - maxrunning: 1
    - require:
      - systemd_unit: docker.service
{% elif opts.file_client != 'local' and 'rpiomega-images' in salt['schedule.list'](return_yaml=False, offline=True) %}
docker.images:
  schedule.absent:
    - name: rpiomega-images
{% endif %}

{#- Otherwise a deployment that lacks space removes unused images: see omega.apps.images.unused. #}
docker.images.keep:
{% if docker.unused_images %}
  file.absent:
    - name: /etc/rpiomega/keep-images
{% else %}
  file.managed:
    - name: /etc/rpiomega/keep-images
    - makedirs: True
    - contents: '# Written by rpiomega for `docker.unused_images: 0`.'
{% endif %}
