# Dask (https://docs.dask.org) with a worker on each node. `rpiomega help popular-apps computing-on-all-nodes-with-dask` walks through it.
#
#   rpiomega deploy examples/dask/compose.yaml
#   rpiomega exec dask scheduler -- python primes.py
#
# Whoever reaches the scheduler can run any code on all nodes, so no port is published.
x-dask: &dask
  build:
    context: .
    args: [PIP_INDEX_URL, PIP_TRUSTED_HOST]  # optional, for a package mirror
  init: true

services:
  scheduler:
    <<: *dask
    command: dask scheduler --no-dashboard
    deploy:
      endpoint_mode: dnsrr

  worker:
    <<: *dask
    # A process for each core: Python runs only one thread at a time.
    command: dask worker tcp://scheduler:8786 --nworkers=-1 --nthreads=1 --no-dashboard
    hostname: "{{.Node.Hostname}}"
    deploy:
      mode: global
      endpoint_mode: dnsrr
