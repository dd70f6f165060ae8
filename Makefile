# Run `make` to list the tasks. Only install and test-all change the system; the others use $(VENV).
# There are two stamp files: the demo needs only the runtime dependencies, and developers get the rest on top.

VENV ?= .venv
PYTHON ?=
ifneq ($(words $(VENV)),1)
$(error VENV is "$(VENV)", but make cannot handle paths with spaces; choose another, as in make VENV=/tmp/venv)
endif

# Without cached bytecode, every test process would recompile the whole package.
unexport PYTHONDONTWRITEBYTECODE

BIN := $(VENV)/bin
PIP_INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# Install only hash-pinned wheels, so that no package code runs at install time. The exception is pysyncobj, which has no
# wheel. It is built with the setuptools pinned in requirements/build.txt, without fetching anything.
# The locks are complete, and pip must not resolve them again, because it does not know the override in pyproject.toml.
INSTALL := $(PIP_INSTALL) --require-hashes --only-binary :all: --no-deps
FROM_SOURCE := --no-binary pysyncobj --no-build-isolation --use-pep517
RUNTIME := $(VENV)/.cmkms-runtime
DEV := $(VENV)/.cmkms-dev
PYTEST := $(BIN)/python -m pytest $(PYTEST_ARGS)
# The tests spend about half of their time waiting, so run two workers per core. `make test JOBS=0` runs them serially in
# one process.
JOBS ?= $(shell expr 2 \* $$(nproc))
# Keep the tree's order, in which the quick files come last, so that no worker is left with a long file at the end.
AT_ONCE := -n $(JOBS) --maxprocesses 4 --dist loadfile --no-loadscope-reorder
# These suites run old scripts and inject faults on real and simulated clusters, and account for half of the total test time.
FAULT_SUITES := tests/process/drills/released tests/process/faults tests/process/matrix tests/sim
# The slowest files of the other suites run with those, which keeps `make test` well within its three minutes.
SLOW_FILES := \
	tests/process/acceptance/test_demo.py \
	tests/process/acceptance/test_growing.py \
	tests/process/acceptance/test_hand_back.py \
	tests/process/acceptance/test_upgrade.py \
	tests/process/secrets/test_backup.py \
	tests/process/secrets/test_dev_server.py \
	tests/process/secrets/test_existing_key.py \
	tests/process/secrets/test_migration.py \
	tests/process/secrets/test_review.py \
	tests/repo/structure/test_exclusive.py \
	tests/repo/structure/test_fail_on_skip.py \
	tests/unit/cli/test_container_commands.py \
	tests/unit/cli/test_doctor.py \
	tests/unit/cli/test_environments.py \
	tests/unit/cli/test_gallery.py \
	tests/unit/cli/test_key_stores.py \
	tests/unit/cli/test_local_problems.py \
	tests/unit/http/test_prometheus.py \
	tests/unit/nodes/test_load_balancer.py \
	tests/unit/nodes/test_rpc_observer.py \
	tests/unit/secrets/test_client.py \
	tests/unit/secrets/test_predicted_access.py \
	tests/unit/secrets/test_publications.py

# Pass SEED, SEEDS, REPLICAS, SECONDS, WITHOUT and OUT to `make sim` as options. Use SIM_ARGS for others, such as --shrink.
SIM_GIVEN = $(if $(SEED),--seed $(SEED)) $(if $(SEEDS),--seeds $(SEEDS)) $(if $(REPLICAS),--replicas $(REPLICAS)) \
	$(if $(SECONDS),--seconds $(SECONDS)) $(if $(WITHOUT),--without $(WITHOUT)) $(if $(OUT),--out $(OUT))

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.SUFFIXES:

##@ Installation

# This does not use $(VENV), in which `sudo make install` would leave files that belong to root.
.PHONY: install
install: ## install the current commit in /opt/cmkms or, without root, in ~/.local/cmkms (INSTALL_ARGS go to install.sh)
	@PYTHON="$(PYTHON)" release/install_checkout.sh $(INSTALL_ARGS)

##@ Demos

.PHONY: demo
demo: $(RUNTIME) ## run three replicas for a simulated validator through a crash and a shutdown
	@$(BIN)/python -m demo $(DEMO_ARGS)

.PHONY: demo-node
demo-node: $(RUNTIME) ## run the same demo against a real CometBFT node (requires Go)
	@$(BIN)/python -m demo --build-node $(DEMO_ARGS)

.PHONY: demo-secrets
demo-secrets: $(DEV) ## serve an application's secrets from key servers while one fails and another joins
	@$(BIN)/python -m demo.secrets

##@ Tests and benchmarks

.PHONY: venv
venv: $(DEV) ## install the locked development dependencies into the virtual environment

.PHONY: test
test: $(DEV) ## run the unit and acceptance tests (under 3 minutes on two cores)
	$(PYTEST) $(AT_ONCE) $(addprefix --ignore=,$(FAULT_SUITES) $(SLOW_FILES) tests/deploy/packaging)

.PHONY: test-faults
test-faults: $(DEV) ## inject faults into real and simulated clusters, and run the slowest unit and acceptance tests
	$(PYTEST) $(AT_ONCE) $(FAULT_SUITES) $(SLOW_FILES)

.PHONY: test-install
test-install: $(DEV) ## test the packages, also with the newest and oldest allowed dependencies (requires the package index)
	$(PYTEST) $(AT_ONCE) -m "not slow and not realnode and not proof" tests/deploy/packaging

# This does not depend on $(DEV), because the script first checks for root and installs the system packages.
.PHONY: test-all
test-all: ## install every tool, run every test, and fail on any skip (requires root, Go and Rust; hours)
	@tests/all.sh $(BIN)/python $(PARTS)

.PHONY: proof
proof: $(DEV) ## run the slow tests: faults, simulations, injected bugs, real nodes, a soak (TURN=N runs one slice)
	$(BIN)/python -m tests.sim.campaign --seeds 1-20 --seconds 8
	$(if $(TURN),,$(BIN)/python -m tests.sim.verification)
	$(PYTEST) $(AT_ONCE) -m "(slow or realnode) and not proof" $(if $(TURN),--turn $(TURN))
	$(if $(TURN),,$(PYTEST) -m proof tests/chain/test_soak.py $(if $(SOAK_MINUTES),--soak-minutes $(SOAK_MINUTES)))

.PHONY: drills
drills: $(DEV) ## run every pair of operator procedures (hours); DRILLS="replace rotate" runs one sequence
	@$(BIN)/python -m tests.process.drills $(DRILLS)

.PHONY: outages
outages: $(DEV) ## count the blocks that faults and routine work cost real nodes, and check the budgets (30 minutes; requires Go)
	@$(BIN)/python -m tests.chain.outages $(OUTAGES)

.PHONY: sim
sim: $(DEV) ## simulate a cluster in virtual time; SEED=7 traces one run, SEEDS=1-300 summarizes many
	@$(BIN)/python -m tests.sim.campaign $(SIM_GIVEN) $(SIM_ARGS)

.PHONY: realnode
realnode: $(DEV) ## test against real CometBFT nodes (requires Go or prebuilt binaries)
	$(PYTEST) $(AT_ONCE) -m "realnode and not proof"

.PHONY: test-playbook
test-playbook: $(DEV) ## drill the Ansible playbook on servers in namespaces (requires root and Go; 1 to 2 hours)
	$(PYTEST) -m "" tests/deploy/ansible

.PHONY: test-kubernetes
test-kubernetes: $(DEV) ## run the Kubernetes recipe on the disposable cluster in CMKMS_TEST_KUBECONFIG (requires Go; 55 minutes)
	$(PYTEST) -m "" -p tests.support.fail_on_skip tests/deploy/kubernetes

.PHONY: chains
chains: $(DEV) ## build and test against Cosmos SDK and gno.land nodes (requires Go; downloads 1.5 GB)
	$(BIN)/python -m tests.support.binaries minid gnoland
	$(PYTEST) -m realnode tests/chain/test_cosmos_sdk.py tests/chain/test_chain_upgrades.py tests/chain/test_gno.py \
		tests/chain/test_node_move.py

.PHONY: bench
bench: $(DEV) ## measure signing latency, against the reference signer if Go is installed, and startup time
	$(BIN)/python benchmarks/sign_latency.py $(BENCH_ARGS)
	$(BIN)/python -m benchmarks.floor
	$(BIN)/python -m benchmarks.startup

.PHONY: failover
failover: $(DEV) ## measure how long signing pauses when a replica is killed or stopped
	$(BIN)/python benchmarks/failover.py $(BENCH_ARGS)

.PHONY: spec
spec: $(RUNTIME) ## check the formal model with Spin and write docs/design/spec/results.json (several minutes)
	$(BIN)/python docs/design/spec/check.py $(or $(SPEC_ARGS),--results docs/design/spec/results.json)

##@ Linting

.PHONY: lint
lint: lint-style lint-format lint-types lint-imports lint-core lint-proto lint-ansible ## run all of the checks below (`make -k` continues after a failure)

.PHONY: lint-style
lint-style: $(DEV) ## check the code with ruff
	$(BIN)/ruff check .

.PHONY: lint-format
lint-format: $(DEV) ## check the formatting with ruff
	$(BIN)/ruff format --check .

.PHONY: lint-types
lint-types: $(DEV) ## type-check the package with mypy in strict mode
	$(BIN)/mypy

.PHONY: lint-imports
lint-imports: $(DEV) ## check the import contracts between layers
	$(BIN)/lint-imports

# The import contracts ensure that the core depends on nothing else in the package.
.PHONY: lint-core
lint-core: $(RUNTIME) ## limit the number of branches in the safety core, so that it can be read in a day
	@$(BIN)/python -m tests.repo.structure.core_size

.PHONY: lint-proto
lint-proto: $(DEV) ## check that the generated protobuf code matches proto/
	$(BIN)/python proto/regenerate.py --check

.PHONY: lint-ansible
lint-ansible: $(DEV) ## check the playbook with ansible-lint
	cd configs/ansible && PATH="$(abspath $(BIN)):$$PATH" ansible-lint --offline -qq --strict

##@ Releases

# An SSH key listed in release/allowed_signers. Defaults to the key that signs commits.
KEY ?= $(shell git config user.signingkey)
DIST ?= dist

.PHONY: release
release: $(DEV) ## build, sign and tag the current commit without pushing (VERSION=0.1.0 KEY=~/.ssh/id_ed25519)
	@test -n "$(VERSION)" || { echo "specify the version: make release VERSION=0.1.0" >&2; exit 1; }
	@release/make.sh "$(abspath $(BIN))/python" $(DIST) $(VERSION) "$(KEY)"

.PHONY: results
results: $(RUNTIME) ## rerun every campaign whose published result is stale; resumable (requires root, Go and Rust; hours)
	@$(BIN)/python -m release.refresh $(RESULTS); status=$$?; $(BIN)/python docs/figures.py && exit $$status

.PHONY: dist
dist: $(DEV) ## build the release artifacts twice and compare them, without signing
	@release/make.sh "$(abspath $(BIN))/python" $(DIST)

##@ Maintenance

.PHONY: format
format: $(DEV) ## format the code and apply ruff's automatic fixes
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

.PHONY: docs
docs: $(RUNTIME) ## generate the reference pages, and copy the published results into their tables
	$(BIN)/python docs/commands.py
	$(BIN)/python docs/troubleshooting.py
	$(BIN)/python -m docs.tables
	$(BIN)/python docs/figures.py

.PHONY: snapshot
snapshot: $(RUNTIME) ## record the output of `cmkms status` in every state, in tests/data/status-screens.md
	$(BIN)/python -m tests.support.gallery

# One lock covers every supported platform. `make lock LOCK_ARGS=--upgrade` updates the versions.
# The development lock is resolved first and constrains the others, so that a release ships the versions that were tested.
# For packages without a wheel, uv uses the setuptools in $(VENV) instead of fetching another.
LOCK = UV_CUSTOM_COMPILE_COMMAND="make lock" $(BIN)/uv pip compile --quiet --universal --python-version 3.15 \
	--python $(BIN)/python --no-build-isolation --generate-hashes --no-emit-index-url --no-emit-find-links $(LOCK_ARGS)

.PHONY: lock
lock: ## regenerate requirements/*.txt from pyproject.toml
	@test -x $(BIN)/uv || $(MAKE) $(DEV)
	$(LOCK) pyproject.toml --all-extras --group dev -o requirements/dev.txt >/dev/null
	$(LOCK) pyproject.toml --all-extras -c requirements/dev.txt -o requirements/runtime.txt >/dev/null
	$(LOCK) --group build -c requirements/dev.txt -o requirements/build.txt >/dev/null

.PHONY: clean
clean: ## remove caches and build artifacts, but keep the virtual environment
	rm -rf build dist .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis .cache
	find . -path ./$(VENV) -prune -o -name __pycache__ -type d -exec rm -rf {} +

.PHONY: distclean
distclean: clean ## remove the virtual environment as well
	rm -rf $(VENV)

.PHONY: help
help: ## show this list
	@awk 'BEGIN { FS = ":.*## " } \
		/^##@/ { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# ---------------------------------------------------------------------------------------------- environments

$(RUNTIME): requirements/runtime.txt requirements/build.txt pyproject.toml requirements/venv.sh
	@PYTHON="$(PYTHON)" requirements/venv.sh $(VENV)
	@echo "Installing the runtime dependencies from requirements/runtime.txt into $(VENV) ..."
	@$(INSTALL) -r requirements/build.txt
	@$(INSTALL) $(FROM_SOURCE) -r requirements/runtime.txt
	@$(PIP_INSTALL) --no-deps --no-build-isolation -e .
	@touch $@

# Most of the tools' modules are never imported, so let Python compile them on demand.
$(DEV): $(RUNTIME) requirements/dev.txt
	@echo "Installing the development tools from requirements/dev.txt into $(VENV) ..."
	@$(INSTALL) $(FROM_SOURCE) --no-compile -r requirements/dev.txt
	@touch $@
