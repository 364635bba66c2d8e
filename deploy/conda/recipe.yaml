# The conda package, for rattler-build. It repackages a wheel, so that pip and conda ship the same program.
# `deploy/conda/build` sets the variables.
package:
  name: starling-cluster
  version: ${{ env.get("STARLING_VERSION") }}

source:
  path: ${{ env.get("STARLING_WHEEL_FOLDER") }}
  use_gitignore: false

build:
  script: python -m pip install --no-deps --no-index --no-compile ./*.whl
  python:
    # The program links no interpreter.
    version_independent: true
  dynamic_linking:
    binary_relocation: false

requirements:
  host:
    - pip
    - python
  run:
    - __glibc >=2.28
    - cloudpickle >=3
    - python >=3.10
  ignore_run_exports:
    from_package: [python]
  # Those of the extras in python/pyproject.toml.
  run_constraints:
    - dask-core >=2025.1
    - pandas >=2.2,<4

about:
  summary: Runs Python functions, and Dask's collections, on a cluster
  license: MIT OR Apache-2.0
  license_file: [LICENSE-APACHE, LICENSE-MIT]
