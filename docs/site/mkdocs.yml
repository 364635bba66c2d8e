site_name: Starling
docs_dir: ..
site_dir: ../../target/site
exclude_docs: /site/
hooks: [outside_pages.py]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  # The site loads nothing from other hosts.
  font: false
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight, toc.follow]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default }
    - { media: "(prefers-color-scheme: dark)", scheme: slate }

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true }

plugins:
  - search:
      # Dots separate words, so that `scatter` finds `client.scatter`.
      separator: '[\s\-.,:()]+'
  - mkdocstrings:
      handlers:
        python:
          paths: [../../python]
          options:
            extensions: [docstrings.py]
            docstring_style: numpy
            # python/tests/package/test_docstrings.py checks the parameters.
            docstring_options: { warn_unknown_params: false, warn_missing_types: false }
            docstring_section_style: list
            filters: ["!^_"]
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

nav:
  - Start:
      - Overview: index.md
      - getting-started-python.md
      - getting-started.md
      - platforms.md
      - glossary.md
      - changelog.md
  - Python:
      - python.md
      - notebook.md
      - dask-differences.md
      - python-limits.md
      - object-stores.md
      - stalled-tasks.md
      - native-frames.md
      - native-arrays.md
      - libraries.md
      - resume.md
      - python-state.md
      - python-setup.md
      - gpus.md
      - dask-settings.md
      - python-logs.md
      - python-debugging.md
  - Problems:
      - slow-jobs.md
      - out-of-memory.md
      - troubleshooting.md
  - Rust:
      - tasks.md
      - bags.md
      - arrays.md
      - jobs.md
      - actors.md
      - testing-actors.md
      - entities.md
      - operating-entities.md
      - coordination.md
      - from-dask.md
  - SQL and files:
      - sql.md
      - nightly-jobs.md
      - files.md
      - lakes.md
  - Clusters:
      - cluster.md
      - tickets.md
      - backup.md
      - security.md
      - deployment.md
      - ansible.md
      - dask-clusters.md
      - batch-systems.md
      - mpi.md
      - sharing.md
      - scaling.md
      - sizing.md
      - dashboard.md
      - command-line.md
  - Reference:
      - reference/python.md
      - reference/dask-names.md
      - reference/python-setup.md
      - reference/computations.md
      - reference/python-libraries.md
      - reference/nodes.md
      - reference/object-stores.md
      - reference/python-limits.md
      - reference/native-arrays.md
      - reference/resume.md
      - reference/native-frames.md
      - reference/rust.md
      - reference/actors.md
      - reference/values.md
      - reference/operating-entities.md
      - reference/entities.md
      - reference/from-dask.md
      - reference/sql.md
      - reference/stores.md
      - reference/takeover.md
      - reference/files.md
      - reference/terms.md
      - reference/messages.md
      - reference/clusters.md
      - reference/deployment.md
  - API:
      - api/index.md
      - api/client.md
      - api/futures.md
      - api/clusters.md
      - api/sql.md
      - api/coordination.md
      - api/tasks.md
      - api/plugins.md
      - api/errors.md
  - Development:
      - contributing.md
      - internals/builds.md
      - internals/tests.md
      - internals/test-suites.md
      - internals/ci.md
      - internals/releasing.md
      - benchmarks.md
      - internals/architecture.md
      - internals/protocols.md
      - internals/recovery.md
      - internals/mesh.md
      - internals/exchange.md
      - internals/queries.md
      - internals/inline-actors.md
      - internals/entities.md
      - internals/arrays.md
      - internals/python.md
      - internals/native-frames.md
      - internals/blocks.md
      - internals/store-waits.md
      - internals/computations.md
      - internals/resume.md
      - internals/takeover.md
      - internals/decisions.md
