# Targets for contributors and CI. CONTRIBUTING.md explains when to use each one.

CARGO ?= cargo
# Flags for `keyrum dev`, such as ARGS="--port 0 --ephemeral".
ARGS ?=
# The path of an existing keyrum binary. If set, `make run` and `make dist` use it instead of building one.
KEYRUM ?=
# The profile of `make test`. `release` reuses the build of `make run`, and `dev` rebuilds faster after an edit.
PROFILE = release
TARGET = $(or $(CARGO_TARGET_DIR),$(CURDIR)/target)
BUILT = KEYRUM_BIN=$(TARGET)/debug/keyrum \
  KEYRUM_POWERLOSS_LIBRARY=$(TARGET)/debug/libkeyrum_powerloss.so
# Fails on any warning, including Cargo's own about unused dependencies.
CLIPPY = CARGO_BUILD_WARNINGS=deny $(CARGO) clippy
# Installs Python packages into a directory below the target directory.
PIP = python3 -m pip install --quiet --disable-pip-version-check --upgrade --target $(TARGET)/$(1)
# Runs targets in a make of their own without this one's job server, which would limit cargo to one job.
LANE = env MAKEFLAGS= $(MAKE)
# Benchmarks and flags for `make bench`. BENCH_ARGS=encrypt runs one benchmark, and only prints its results.
BENCH_ARGS ?= --write
# A command that succeeds if a browser that the tests support is installed.
HAS_BROWSER = command -v chromium || command -v chromium-browser || command -v google-chrome
# The simulator's first seed, the number of seeds, and the number of Regions in each run.
SEED ?= 1
SEEDS ?= 200
REGIONS ?= 3
# The scenario file that `make lab-night` runs. Without one, each seed draws its own.
SCENARIO ?=

.PHONY: run dist rehearse test test-all test-long test-forward model-drift verify verify-model fix bench lab lab-night pages docs reference browser tools
.PHONY: long-lane-processes long-lane-packages long-lane-simulations
.PHONY: long-parity long-faults long-first-starts long-full-disks long-procedures long-clients long-releases
.PHONY: long-simulations long-packages

# Builds Keyrum and starts two Regions of three nodes each in one process.
run: $(if $(KEYRUM),,tools)
	$(if $(KEYRUM),,$(CARGO) build --release --package keyrum)
	@exec $(or $(KEYRUM),$(TARGET)/release/keyrum) dev $(ARGS)

# Builds the optimized binary and all packages in target/dist. See docs/guides/install.md.
dist: tools
	packages/dist.sh $(KEYRUM)

# Publishes those packages to registries on loopback, and installs them by name. Needs root.
# See docs/development/release.md.
rehearse: dist
	packages/release.sh rehearse

# Runs the quick tier: unit, property and simulated cluster tests, and a smoke test of the binary.
test: tools
	CARGO=$(CARGO) xtask/run.sh quick $(PROFILE)

# Also runs the slow tests: real processes, the AWS SDK, the browser and the client packages.
test-all: tools
	CARGO=$(CARGO) MAKEFLAGS= xtask/run.sh quick dev
	CARGO=$(CARGO) MAKEFLAGS= xtask/run.sh slow all

# Runs the checks that are too slow for CI. The tests on real processes mostly wait, so
# the simulations and builds run beside them at a low priority.
test-long: tools
	@{ docker info && docker compose version; } >/dev/null 2>&1 || \
	  echo 'make: this run skips the Compose tests, which need Docker and "docker compose"' >&2
	$(CARGO) build --workspace
	$(CARGO) test --workspace --no-run --test e2e --test procedures --test sim
	$(call PIP,boto3) boto3 cryptography
	$(MAKE) --jobs 3 --keep-going long-lane-processes long-lane-packages long-lane-simulations
	$(LANE) test PROFILE=release
	PYTHONPATH=$(TARGET)/boto3 python3 packages/try.py
	packages/image/try.sh $(TARGET)/dist/keyrum-*-image-*.tar
	packages/image/try.sh $(TARGET)/dist/keyrum-*-slim-*.tar

long-lane-processes:
	$(LANE) --keep-going long-parity long-faults long-first-starts long-full-disks long-procedures long-clients \
	  long-releases test-forward KEYRUM=$(TARGET)/debug/keyrum
long-lane-packages:
	nice -n 10 $(LANE) long-packages
long-lane-simulations:
	nice -n 19 $(LANE) --keep-going verify-model long-simulations SEEDS=$(SEEDS)

# Compares each fault in a simulation and on real processes.
long-parity:
	$(BUILT) $(CARGO) test --workspace --test e2e -- --ignored --nocapture lab::parity::

# Interrupts a first start at each of its file changes and syncs, and fills the disk at each sync of each command.
long-first-starts:
	$(BUILT) $(CARGO) test --workspace --test e2e -- --ignored --nocapture power::first_start::
long-full-disks:
	$(BUILT) $(CARGO) test --workspace --test e2e -- --ignored --nocapture power::full_disk::

# Long fault injection, operator procedures, shuffled test controls, and every release's data 400 days later.
long-faults:
	$(BUILT) $(CARGO) test --workspace --test e2e -- --ignored \
	  cluster:: power::nodes:: regions:: lab::families:: failover::
long-procedures:
	$(BUILT) $(CARGO) test --workspace --test procedures -- --ignored --nocapture
long-clients:
	$(BUILT) clients/test.sh 20
long-releases:
	$(BUILT) PYTHONPATH=$(TARGET)/boto3 tests/released/check.sh all

# Fixed seeds of the mixed run, and then five times SEEDS new swarm seeds.
long-simulations:
	$(CARGO) test --workspace --test sim -- --ignored many_ planted::sweep planted::only_its_own_fault_finds_it
	$(TARGET)/debug/keyrum lab sim --seed 1 --seeds 40 --minutes 1
	$(TARGET)/debug/keyrum lab sim --seed "$$(date +%s)" --seeds $$((5 * $(SEEDS)))

# Builds the optimized packages and images, runs the safety mechanisms' scenarios with that binary, and tests
# `cargo install` from a git URL, which rebuilds everything.
long-packages:
	packages/dist.sh
	KEYRUM_BIN=$$(ls $(TARGET)/*-linux-gnu/dist/keyrum) $(CARGO) test --workspace --test e2e -- --ignored lab::compare::
	PYTHONPATH=$(TARGET)/boto3 python3 packages/try.py source

# Tests `keyrum dev --forward` and examples/secret-failover against moto's server, which it installs with pip.
test-forward: tools
	$(if $(KEYRUM),,$(CARGO) build --workspace)
	$(call PIP,moto) 'moto[s3,dynamodb,sqs,ssm]==5.2.7' flask flask-cors aws-encryption-sdk six pytest
	PYTHONPATH=$(TARGET)/moto python3 tests/other_services.py $(or $(KEYRUM),$(TARGET)/debug/keyrum)
	PYTHONPATH=$(TARGET)/moto:$(CURDIR)/clients/python KEYRUM_BIN=$(abspath $(or $(KEYRUM),$(TARGET)/debug/keyrum)) \
	  PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python3 -m pytest --quiet -p no:cacheprovider tests/service_calls.py

# Reports how the service models and the list of AWS Regions differ from those of the newest botocore.
model-drift:
	$(call PIP,botocore) botocore
	PYTHONPATH=$(TARGET)/botocore python3 xtask/model_drift.py

# Checks formatting, runs clippy with warnings denied, and runs the repository checks in xtask/tidy. Modifies no files.
# `--all-targets` leaves out the end-to-end tests.
verify: tools
	$(CARGO) fmt --all --check
	$(CLIPPY) --workspace --all-targets --features keyrum-fuzz/targets
	$(CLIPPY) --workspace --test '*'
	$(CARGO) test --workspace --test tidy

# Model-checks every interleaving of multi-Region commands and messages, with a larger bound than `make test` uses.
verify-model: tools
	$(CARGO) test --workspace --test model -- --ignored --nocapture

# Applies clippy's automatic fixes and formats the code.
fix: tools
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

# Runs the benchmarks, and regenerates benches/RESULTS.md. See benches/README.md.
# keyrum-benches builds the measured binary as `make run` does.
bench: tools
	$(CARGO) build --profile dist --package keyrum-benches
	$(TARGET)/dist/keyrum-benches $(BENCH_ARGS)

# Runs SEEDS simulations, starting at seed SEED, and writes an HTML report of the first one.
lab: tools
	$(CARGO) build --release --package keyrum
	$(CARGO) run --quiet --release --package keyrum -- lab sim --seed $(SEED) --region-count $(REGIONS) \
	  --output target/lab-report.html >/dev/null && echo "Wrote the report for seed $(SEED) to target/lab-report.html"
	$(CARGO) run --quiet --release --package keyrum -- lab sim --seed $(SEED) --seeds $(SEEDS) --region-count $(REGIONS)

# Runs many simulations (for example SEEDS=10000), shrinks each failing run, and writes target/lab-night/index.html.
# If you interrupt it, the same command resumes where it stopped.
lab-night: tools
	$(CARGO) build --release --package keyrum
	python3 xtask/night.py $(TARGET)/release/keyrum $(SEED) $(SEEDS) $(SCENARIO)

# Runs the examples on every page of the manual, which takes several minutes. Needs openssl.
pages: tools
	$(CARGO) build --release --package keyrum
	$(CARGO) build --package keyrum-powerloss
	$(call PIP,pages) awscli boto3 pytest 'aws-encryption-sdk[MPL]' six 'moto[s3]==5.2.7' flask flask-cors
	PATH=$(TARGET)/pages/bin:$$PATH PYTHONPATH=$(TARGET)/pages python3 xtask/pages.py

# Builds the manual as a searchable site in target/docs/site. Installs Mermaid with npm, and mdBook with cargo unless
# version 0.5 is on the PATH.
docs:
	python3 xtask/site/build.py

# Regenerates the pages in docs/reference from the source files and the binary.
reference: tools
	$(CARGO) build --workspace
	$(BUILT) KEYRUM_UPDATE_GOLDEN=1 $(CARGO) test --workspace --test reference

# Installs Chromium and axe-core for the tests of the console and the lab report. Keyrum itself needs neither.
browser:
	@{ $(HAS_BROWSER); } >/dev/null || { \
	  as=; [ "$$(id -u)" = 0 ] || as='sudo -n'; \
	  $$as apt-get update -q && \
	  $$as env DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends chromium fonts-dejavu-core; \
	} || { echo "make: could not install Chromium with apt-get; install it manually" >&2; exit 1; }
	npm install --prefix $(TARGET)/axe-core --no-audit --no-fund --no-package-lock --no-save --loglevel error \
	  axe-core@4.14.2

# Checks that the tools needed for a build are installed.
tools:
	@command -v $(CARGO) >/dev/null || { \
	  echo "make: cargo was not found; install a Rust toolchain (https://rustup.rs)" >&2; exit 1; }
	@command -v cc >/dev/null || { \
	  echo "make: no C compiler (cc) was found; on Debian, run: apt-get install build-essential" >&2; exit 1; }
