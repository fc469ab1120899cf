{#- The code of the programs that run outside Salt: see omega.board.formula.library.

    A daemon's unit has the library's digest in a comment. So its state restarts the daemon even if another run, such as
    `state.apply apps`, has installed the new code. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

rpiomega.library:
  rpiomega_library.installed:
    - name: {{ omega.consul.programs }}
    - source: {{ omega.package.source | json }}
    - digest: {{ omega.package.library | json }}
