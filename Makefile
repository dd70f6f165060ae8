# What can be done in this repository; `make` alone lists it. Everything happens inside $(VENV): nothing is installed
# elsewhere, nothing needs root. Two stamps: the demo needs only what the signer needs, developers add the rest.

VENV ?= .venv
PYTHON ?=
ifneq ($(words $(VENV)),1)
$(error VENV is "$(VENV)", but make can use only one path without a space: choose another, as in make VENV=/tmp/venv)
endif

# Each process would compile the whole package anew.
unexport PYTHONDONTWRITEBYTECODE

BIN := $(VENV)/bin
PIP_INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# Every package by hash, and only as a wheel: an install runs no code of a package. The one exception has no wheel: what
# its source runs is setuptools of the same lock (requirements/build.txt, installed before), and nothing is fetched.
INSTALL := $(PIP_INSTALL) --require-hashes --only-binary :all:
FROM_SOURCE := --no-binary pysyncobj --no-build-isolation --use-pep517
RUNTIME := $(VENV)/.cmkms-runtime
DEV := $(VENV)/.cmkms-dev
PYTEST := $(BIN)/python -m pytest $(PYTEST_ARGS)
# Tests wait as much as they compute: two files at once for each processor. `make test JOBS=0` runs one after
# the other, in one process.
JOBS ?= $(shell expr 2 \* $$(nproc))
# In the order of the tree, whose last files are the quick ones: no processor is left with a long one in the end.
AT_ONCE := -n $(JOBS) --maxprocesses 4 --dist loadfile --no-loadscope-reorder
# These start, break and restart real processes, which takes a third of the time of all tests.
FAULT_SUITES := tests/faults tests/matrix

# What `make sim` is given, as options: SEED SEEDS REPLICAS SECONDS WITHOUT OUT; SIM_ARGS takes others, as --shrink.
SIM_GIVEN = $(if $(SEED),--seed $(SEED)) $(if $(SEEDS),--seeds $(SEEDS)) $(if $(REPLICAS),--replicas $(REPLICAS)) \
	$(if $(SECONDS),--seconds $(SECONDS)) $(if $(WITHOUT),--without $(WITHOUT)) $(if $(OUT),--out $(OUT))

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.SUFFIXES:

##@ Try it

.PHONY: demo
demo: $(RUNTIME) ## three replicas sign for a simulated validator; one is killed, one is stopped
	@$(BIN)/python -m demo $(DEMO_ARGS)

.PHONY: demo-node
demo-node: $(RUNTIME) ## the same with a real CometBFT node, built from a pinned version (needs Go)
	@$(BIN)/python -m demo --build-node $(DEMO_ARGS)

.PHONY: demo-secrets
demo-secrets: $(DEV) ## operators share one key, an application opens its secret by it; a server is killed, one joins
	@$(BIN)/python -m demo.secrets

##@ Work on it

.PHONY: venv
venv: $(DEV) ## install everything from the lock into $(VENV)

.PHONY: test
test: $(DEV) ## run the unit, simulation and acceptance tests (3 to 4 minutes on two cores)
	$(PYTEST) $(AT_ONCE) $(addprefix --ignore=,$(FAULT_SUITES))

.PHONY: test-faults
test-faults: $(DEV) ## inject faults into real processes, and run the commands on homes in unusual states
	$(PYTEST) $(AT_ONCE) $(FAULT_SUITES)

.PHONY: test-install
test-install: $(DEV) ## run a cluster from the wheel with the newest and the lowest allowed dependencies (needs the package index)
	$(PYTEST) -m install tests/packaging

.PHONY: proof
proof: $(DEV) ## every long test: faults, seeds, seeded bugs, real nodes; TURN=7: the part of them that CI runs after 7 commits
	$(BIN)/python -m tests.sim.campaign --seeds 1-20 --seconds 8
	$(PYTEST) $(AT_ONCE) -m "(slow or realnode) and not proof" $(if $(TURN),--turn $(TURN))

.PHONY: drills
drills: $(DEV) ## every operator procedure after every other one: hours; DRILLS="replace rotate" runs one sequence, DRILLS=--help
	@$(BIN)/python -m tests.drills $(DRILLS)

.PHONY: sim
sim: $(DEV) ## the cluster under virtual time: SEED=7 tells one story, SEEDS=1-300 counts, OUT=file.json keeps the sums
	@$(BIN)/python -m tests.sim.campaign $(SIM_GIVEN) $(SIM_ARGS)

.PHONY: realnode
realnode: $(DEV) ## tests against real CometBFT nodes (needs Go or ready-made binaries)
	$(PYTEST) $(AT_ONCE) -m "realnode and not proof"

.PHONY: chains
chains: $(DEV) ## build a Cosmos SDK node and a gno.land node, and run their tests (needs Go; 1.5 GB of downloads)
	$(BIN)/python -m tests.support.binaries
	$(PYTEST) -m realnode tests/realnode/test_cosmos_sdk.py tests/realnode/test_gno.py

.PHONY: bench
bench: $(DEV) ## latency of a signature, beside the reference signer where Go is present; time from start to ready
	$(BIN)/python benchmarks/sign_latency.py $(BENCH_ARGS)
	$(BIN)/python -m benchmarks.floor
	$(BIN)/python -m benchmarks.starting

.PHONY: failover
failover: $(DEV) ## how long a validator stands still when a replica is killed or stopped
	$(BIN)/python benchmarks/failover.py $(BENCH_ARGS)

.PHONY: spec
spec: $(RUNTIME) ## check the formal model with Spin and write docs/spec/results.md: minutes
	$(BIN)/python docs/spec/check.py $(or $(SPEC_ARGS),--results docs/spec/results.md)

##@ Check it

.PHONY: lint
lint: lint-style lint-format lint-types lint-imports lint-core lint-proto ## all of these; with `make -k` past the first failure

.PHONY: lint-style
lint-style: $(DEV) ## ruff, all rules but a commented list
	$(BIN)/ruff check .

.PHONY: lint-format
lint-format: $(DEV) ## ruff's formatter changes nothing
	$(BIN)/ruff format --check .

.PHONY: lint-types
lint-types: $(DEV) ## mypy, strict, on the package
	$(BIN)/mypy

.PHONY: lint-imports
lint-imports: $(DEV) ## the layers, and what the pure parts may import
	$(BIN)/lint-imports

# The contract of the layers lets it import nothing else.
CORE := $(shell find cmkms/core -name '*.py')

.PHONY: lint-core
lint-core: ## the core stays so small that one person reads it in a day: below 6 000 lines
	@lines=$$(cat $(CORE) | wc -l); echo "the core has $$lines lines"; test $$lines -lt 6000

.PHONY: lint-proto
lint-proto: $(DEV) ## the checked-in generated code is what proto/ generates
	$(BIN)/python proto/regenerate.py --check

##@ Release it

# Any SSH key of release/allowed_signers; by default the one that signs commits.
KEY ?= $(shell git config user.signingkey)
DIST ?= dist

.PHONY: release
release: $(DEV) ## VERSION=0.1.0 KEY=~/.ssh/id_ed25519: build what is committed, sign and tag it; pushes nothing
	@test -n "$(VERSION)" || { echo "which version? make release VERSION=0.1.0" >&2; exit 1; }
	@release/make.sh "$(abspath $(BIN))/python" $(DIST) $(VERSION) "$(KEY)"

.PHONY: dist
dist: $(DEV) ## what a release ships, built twice and compared; signs nothing
	@release/make.sh "$(abspath $(BIN))/python" $(DIST)

##@ Keep it

.PHONY: format
format: $(DEV) ## let ruff format and mend what it can
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

.PHONY: docs
docs: $(RUNTIME) ## generate the troubleshooting pages from cmkms/problems/manual.toml
	$(BIN)/python docs/troubleshooting.py

# One lock for every supported Python on Linux; `make lock LOCK_ARGS=--upgrade` takes newer versions.
# For what has no wheel uv asks the setuptools of $(VENV), instead of fetching another.
LOCK = UV_CUSTOM_COMPILE_COMMAND="make lock" $(BIN)/uv pip compile --quiet --universal --python-version 3.11 \
	--python $(BIN)/python --no-build-isolation --generate-hashes --no-emit-index-url --no-emit-find-links $(LOCK_ARGS)

.PHONY: lock
lock: ## write requirements/*.txt anew from pyproject.toml
	@test -x $(BIN)/uv || $(MAKE) $(DEV)
	$(LOCK) pyproject.toml --all-extras -o requirements/runtime.txt >/dev/null
	$(LOCK) --group build -o requirements/build.txt >/dev/null
	$(LOCK) pyproject.toml --all-extras --group dev -c requirements/runtime.txt -c requirements/build.txt \
		-o requirements/dev.txt >/dev/null

.PHONY: clean
clean: ## remove caches and built packages, keep $(VENV)
	rm -rf build dist .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis .cache
	find . -path ./$(VENV) -prune -o -name __pycache__ -type d -exec rm -rf {} +

.PHONY: distclean
distclean: clean ## clean, and remove $(VENV)
	rm -rf $(VENV)

.PHONY: help
help: ## this list
	@awk 'BEGIN { FS = ":.*## " } \
		/^##@/ { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# ---------------------------------------------------------------------------------------------- environments

$(RUNTIME): requirements/runtime.txt requirements/build.txt pyproject.toml requirements/venv.sh
	@PYTHON="$(PYTHON)" requirements/venv.sh $(VENV)
	@echo "Installing what cmkms needs into $(VENV), by the hashes of requirements/runtime.txt ..."
	@$(INSTALL) -r requirements/build.txt
	@$(INSTALL) $(FROM_SOURCE) -r requirements/runtime.txt
	@$(PIP_INSTALL) --no-deps --no-build-isolation -e .
	@touch $@

$(DEV): $(RUNTIME) requirements/dev.txt
	@echo "Installing the tools of development into $(VENV), by the hashes of requirements/dev.txt ..."
	@$(INSTALL) $(FROM_SOURCE) -r requirements/dev.txt
	@touch $@
