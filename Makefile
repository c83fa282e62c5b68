# Everything a contributor or CI calls. `make verify` only reads; `make fix` rewrites.

CARGO ?= cargo
# Flags for `keyrum dev`, such as ARGS="--port 0 --ephemeral".
ARGS ?=
# A program that is built already, for `make run` and `make dist`.
KEYRUM ?=
TARGET = $(or $(CARGO_TARGET_DIR),$(CURDIR)/target)
BUILT = KEYRUM_BIN=$(TARGET)/debug/keyrum \
  KEYRUM_POWERLOSS_LIBRARY=$(TARGET)/debug/libkeyrum_powerloss.so
# Flags for `make bench`, such as BENCH_ARGS=--write.
BENCH_ARGS ?=
# Succeeds where there is a browser that tests know.
HAS_BROWSER = command -v chromium || command -v chromium-browser || command -v google-chrome
# The simulation's first seed, how many there are, and how many Regions each has.
SEED ?= 1
SEEDS ?= 200
REGIONS ?= 3
# What happens in the seeds of a night.
SCENARIO ?= cluster-config/experiments/all-faults.toml

.PHONY: run dist test test-long verify verify-model fix bench lab lab-night bugs pages browser tools

# Builds Keyrum and starts two Regions of three nodes each in one process.
run: tools
	$(if $(KEYRUM),,$(CARGO) build --release --package keyrum)
	@exec $(or $(KEYRUM),$(TARGET)/release/keyrum) dev $(ARGS)

# The program and its packages as users install them, in target/dist (docs/guides/install.md).
dist: tools
	packages/dist.sh $(KEYRUM)

# Everything but the long fault runs. It ends with a list of the tests that this machine cannot run.
test: tools
	CARGO=$(CARGO) tests/run.sh

# The long fault runs, the optimized packages with the limit on the image's size, and
# `cargo install` from a git URL, which builds everything anew.
test-long: tools
	$(CARGO) build --workspace
	$(BUILT) $(CARGO) test --workspace --test e2e -- --ignored cluster:: power::nodes:: regions::
	$(CARGO) test --workspace --test sim -- --ignored many_
	python3 -m pip install --quiet --disable-pip-version-check --upgrade --target $(TARGET)/boto3 boto3
	PYTHONPATH=$(TARGET)/boto3 python3 packages/try.py source
	packages/dist.sh
	PYTHONPATH=$(TARGET)/boto3 python3 packages/try.py
	packages/image/try.sh $(TARGET)/dist/keyrum-*-image-*.tar

# Format, lints with warnings denied, and the checks of tests/tidy. Changes no file.
verify: tools
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) test --workspace --test tidy

# Every interleaving of multi-Region commands and messages, with a larger bound than `make test`.
verify-model: tools
	$(CARGO) test --workspace --test model -- --ignored --nocapture

# Formats, and applies what clippy can apply.
fix: tools
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

# Answers the questions of benches/ on this machine.
bench: tools
	$(CARGO) run --profile dist --package keyrum-benches -- all $(BENCH_ARGS)

# Simulated experiments, SEEDS of them from SEED on, about five minutes on 2 cores; and the first one's report.
# The same seed gives the same trace.
lab: tools
	$(CARGO) build --release --package keyrum
	$(CARGO) run --quiet --release --package keyrum -- lab sim --seed $(SEED) --regions $(REGIONS) \
	  --report target/lab-report.html >/dev/null && echo "the report of seed $(SEED): target/lab-report.html"
	$(CARGO) run --quiet --release --package keyrum -- lab sim --seed $(SEED) --seeds $(SEEDS) --regions $(REGIONS)

# Many seeds, such as SEEDS=10000: shortens what fails, and writes target/lab-night/index.html. After Ctrl-C the same
# command goes on where it was.
lab-night: tools
	$(CARGO) build --release --package keyrum
	python3 tests/night.py $(TARGET)/release/keyrum $(SEED) $(SEEDS) $(SCENARIO)

# Builds former states of the code and shows the faults that they had (docs/development/bugs.md): some minutes for each.
bugs: tools
	python3 tests/bugs.py

# Runs the examples of all pages in their order, as a reader would: some minutes. Needs the AWS CLI, boto3, openssl.
pages: tools
	$(CARGO) build --release --package keyrum
	python3 tests/pages.py

# The browser that the lab's report is tested in. Apart from `tools`: nobody needs it to run Keyrum.
browser:
	@{ $(HAS_BROWSER); } >/dev/null || { \
	  as=; [ "$$(id -u)" = 0 ] || as='sudo -n'; \
	  $$as apt-get update -q && \
	  $$as env DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends chromium fonts-dejavu-core; \
	} || { echo "make: chromium cannot be installed here; install it by hand" >&2; exit 1; }

tools:
	@command -v $(CARGO) >/dev/null || { \
	  echo "make: there is no cargo; install a Rust toolchain (https://rustup.rs)" >&2; exit 1; }
	@command -v cc >/dev/null || { \
	  echo "make: there is no C compiler; install it with: apt-get install build-essential" >&2; exit 1; }
