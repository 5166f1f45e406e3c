# Everything a person or CI does with the project, by name: `make help`.
# `setup` runs by itself when the lock files, pyproject.toml, the virtual environment or what is compiled change.

SHELL := /bin/sh
.DEFAULT_GOAL := help
.PHONY: help setup setup-tests up down status demo needs-root test test-quick test-system test-long test-providers conformance sim mutants chaos chaos-control soak check format proto bench bench-swarm bench-tasks bench-check bench-compare catch-up reference lock clean

VENV ?= .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.synod-setup
RUNTIME := $(VENV)/.synod-runtime
COMPILED := journal/decoding journal/space/plain journal/space/passes journal/rpc/etcd/encoding journal/rpc/server/tail_encoding
DIR ?= .synod
NODES ?= 3
AGENTS ?= 2
ARGS ?=
MINUTES ?= 5
SEED ?=
CASE ?=
TRANSPORT ?=
RUNS ?= 200
WORKERS ?= 4

help: ## Show this list
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } \
	  /^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Run a cluster

up: $(RUNTIME) ## Start a local cluster in the foreground: NODES=3 AGENTS=2 DIR=.synod TRANSPORT=builtin|grpcio
	@$(BIN)/synod up --nodes $(NODES) --agents $(AGENTS) --dir $(DIR) $(TRANSPORT:%=--transport %) $(ARGS)

down: $(RUNTIME) ## Stop the cluster of DIR
	@$(BIN)/synod down --dir $(DIR)

status: $(RUNTIME) ## Show the nodes of DIR's cluster
	@$(BIN)/synod status --dir $(DIR)

demo: $(STAMP) ## Services, traffic and two teams' jobs, with processes killed on the way: checks the guarantees
	@$(BIN)/python scripts/demo.py $(ARGS)

.PHONY: demo-shared
demo-shared: needs-root $(STAMP) ## A web service, a job, a Mesos framework and Spark share three agents; leaves a picture
	@sh scripts/setup-conformance $(abspath $(VENV))/conformance pyspark
	@sh tests/worker $(BIN)/python -m scripts.demo_shared $(ARGS)

##@ Set up and build

setup: $(STAMP) ## Add the tools for tests and checks to .venv, pinned and checked by hash (runs by itself)

$(RUNTIME): requirements.lock requirements-dev.lock pyproject.toml scripts/setup setup.py \
  $(COMPILED:=.py) $(COMPILED:=.pxd) journal/rpc/fields.pxi
	@sh scripts/setup $(VENV) runtime
	@touch $@

$(STAMP): $(RUNTIME)
	@sh scripts/setup $(VENV) tools
	@touch $@

setup-tests: ## Install what test-system needs: Docker, FUSE, a C++ compiler (Debian, as root; runs by itself)
	@sh scripts/setup-tests

.PHONY: dist
dist: $(STAMP) ## Build the wheels of Synod and of its client, and dist/synod-….run, which installs Synod offline
	@$(BIN)/python -m scripts.client_wheel dist
	@$(BIN)/python scripts/dist.py dist

lock: ## Pin the newest versions that pyproject.toml allows (needs uv)
	@sh scripts/lock

clean: ## Remove the virtual environment and the tools' caches (not the clusters' data)
	rm -rf $(VENV) $(COMPILED:=.*.so) .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache build *.egg-info

##@ Check and generate

check: $(STAMP) ## Format, lint, strict types, import contracts, purity, circles, what is generated
	$(BIN)/ruff format --check
	$(BIN)/ruff check
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python scripts/purity.py
	$(BIN)/python scripts/circles.py
	$(BIN)/python scripts/proto --check
	$(BIN)/python scripts/reference --check

.PHONY: check-console
check-console: setup-tests ## Check the types and the format of the console's JavaScript (needs Node)
	@npm --prefix tests/api/console/node run --silent check

format: $(STAMP) ## Format, and mend what the linter can mend
	$(BIN)/ruff format
	$(BIN)/ruff check --fix

proto: $(STAMP) ## Generate the stubs from protos/ again
	@$(BIN)/python scripts/proto

reference: $(STAMP) ## Write the generated pages of docs/reference again, from the code
	@$(BIN)/python scripts/reference

# MkDocs has an environment of its own, so that `make up` and the tests do not install it.
build/docs-venv/bin/mkdocs: requirements-docs.lock
	@sh scripts/setup build/docs-venv docs || { rm -f $@; exit 1; }

.PHONY: docs
docs: build/docs-venv/bin/mkdocs ## Build the manual as a site with search, in build/site; fails on a broken link
	@NO_MKDOCS_2_WARNING=1 $< build
	@echo "To read it at http://127.0.0.1:8000: python3 -m http.server --bind 127.0.0.1 --directory build/site"

.PHONY: screenshots
screenshots: $(STAMP) ## Take the pictures in docs/pictures/ again (needs Chromium)
	@$(BIN)/python -m scripts.console.screenshots $(ARGS)

##@ Test

needs-root:
	@[ "$$(id -u)" = 0 ] || { echo "make $(MAKECMDGOALS) needs root, for Docker, FUSE and network namespaces." \
	  "make test does not." >&2; exit 1; }

PYTEST = $(BIN)/pytest --times=build/$@.json --dist loadgroup --no-loadscope-reorder \
  --tx '$(WORKERS)*popen//python=sh tests/worker $(BIN)/python -S tests/harness/reaper.py'

test: $(STAMP) ## Run the tests that need only Python, as any user: WORKERS=4 ARGS=tests/journal
	@$(PYTEST) --set=user $(ARGS)

test-quick: test

test-system: needs-root setup-tests ## Run the other tests, as root: Docker, namespaces, FUSE, a browser
	@$(MAKE) -s --no-print-directory $(STAMP)
	@$(PYTEST) --set=system $(ARGS)

test-long: needs-root setup-tests ## Run the further seeds, sizes and variants that CI leaves out, as root
	@$(MAKE) -s --no-print-directory $(STAMP)
	@$(PYTEST) --set=long $(ARGS)

test-providers: needs-root $(STAMP) ## Start FARGATE tasks on machines made of namespaces, with and without a provider
	@$(BIN)/pytest -q tests/synod/machine/providers.py $(ARGS)

.PHONY: test-hosts
test-hosts: needs-root ## Run the tests of whole machines, which are too slow for CI, as root; SYSTEMD=unstable
	@sh scripts/setup-tests hosts
	@$(MAKE) -s --no-print-directory $(STAMP)
	@$(BIN)/python -m tests.hosts.debian.images
	@$(BIN)/python -m tests.hosts.pythons
	@$(BIN)/python -m tests.hosts.newest.layer
	@sh tests/worker $(BIN)/python -m pytest -v -o testpaths=tests/hosts $(ARGS)

conformance: needs-root ## Run third-party clients against Synod, as root; writes the table in docs/guides/integrations.md
	@sh scripts/setup-tests conformance
	@$(MAKE) -s --no-print-directory $(STAMP)
	@sh scripts/setup-conformance $(abspath $(VENV))/conformance
	@sh tests/worker $(BIN)/python -m pytest -q -p tests.conformance.clients -m client tests/conformance tests/api \
	  $(or $(ARGS),--client-table=docs/guides/integrations.md)
	@$(if $(ARGS),,$(MAKE) -s --no-print-directory test-providers)

##@ Simulate and inject faults

sim: $(STAMP) ## Simulate whole clusters on virtual time: RUNS=200, or one SEED=
	@$(BIN)/python -m tests.sim $(if $(SEED),--seed $(SEED),--runs $(RUNS)) $(ARGS)

.PHONY: sim-cluster
sim-cluster: RUNS = 20
sim-cluster: $(STAMP) ## Simulate agents and schedulers too, and judge by what ran: RUNS=20, or one SEED=
	@$(BIN)/python -m tests.sim_cluster $(if $(SEED),--seed $(SEED),--runs $(RUNS)) $(ARGS)

mutants: $(STAMP) ## Plant protocol bugs in the simulated clusters, and show the run that catches each
	@$(BIN)/python -m tests.sim.mutants $(ARGS)

.PHONY: model
model: ## Check the Promela model of elections, the fence, a lease and a removal (needs spin and gcc)
	@sh tests/model/check $(ARGS)

chaos: $(RUNTIME) ## Inject faults into real nodes, check the clients' history, write a report: MINUTES=5 SEED= NODES=3 TRANSPORT=
	@$(BIN)/python -m synod.chaos --minutes $(MINUTES) --nodes $(NODES) --seed '$(SEED)' $(TRANSPORT:%=--transport %) $(ARGS)

chaos-control: $(STAMP) ## Kill the control plane under load; as root, also harm machines and Docker: MINUTES=5 SEED=
	@$(BIN)/python -m tests.chaos.control --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) $(ARGS)

soak: MINUTES = 20
soak: $(STAMP) ## Churn tasks, deployments, messages and secrets on a small disk; all must level off: MINUTES=20
	@$(BIN)/python -m tests.soak --minutes $(MINUTES) $(ARGS)

.PHONY: stress
stress: MINUTES = 15
stress: $(STAMP) ## An application misbehaves on 5 GB and ten million keys; no leader or lease may be lost: MINUTES=15
	@$(BIN)/python -m scripts.bench.stress --minutes $(MINUTES) $(ARGS)

##@ Compare scheduling policies

.PHONY: replay
replay: $(STAMP) ## Replay a cluster's trace through the job scheduler, beside two plain ones: TRACE=path SEED=
	@[ -n "$(TRACE)" ] || { echo "make replay needs TRACE=path: see docs/concepts/trace-replay.md" >&2; exit 2; }
	@$(BIN)/python -m scripts.replay "$(TRACE)" $(if $(SEED),--seed $(SEED)) $(ARGS)

.PHONY: omega
omega: $(STAMP) ## Compare resource offers with shared state, as the Omega paper does (simulated; minutes)
	@$(BIN)/python -m scripts.omega $(if $(SEED),--seed $(SEED)) $(ARGS)

.PHONY: scaling scaling-real
scaling: $(STAMP) ## Compare how services scale with a model of ECS (simulated; half a minute)
	@$(BIN)/python -m scripts.scaling --plot docs/pictures/autoscaling.svg $(if $(SEED),--seed $(SEED)) $(ARGS)

scaling-real: $(STAMP) ## Scale a real service behind HAProxy from 1 task to 6 and back (five minutes)
	@$(BIN)/python -m scripts.scaling.real

##@ Benchmark

bench: $(STAMP) ## Measure beside etcd in the same run; CASE=lone measures one case, CASE=aged a journal with a past
	@$(BIN)/python -m scripts.bench $(CASE) $(TRANSPORT:%=--transport %) $(ARGS)

bench-swarm: $(STAMP) ## Measure a service's scaling, update and repair beside Docker Swarm (as root)
	@$(BIN)/python -m scripts.bench.swarm $(ARGS)

.PHONY: bench-fleet
bench-fleet: $(STAMP) ## Measure 30 to 5,000 machines, idle and through faults (as root); ARGS=1000 WITH=commit
	@$(BIN)/python -m scripts.bench.fleet $(if $(WITH),--against $(WITH)) $(ARGS)

bench-tasks: $(STAMP) ## Measure short tasks beside HyperQueue, Nomad and xargs (as root); CASE=one measures one row
	@sh scripts/setup-bench-tasks $(abspath $(VENV))/peers $(BIN)/python
	@$(BIN)/python -m scripts.bench.tasks --peers $(VENV)/peers $(CASE) $(ARGS)

.PHONY: bench-commands
bench-commands: $(STAMP) ## Measure commands beside Python's own start, before and after 10,000 tasks have ended
	@$(BIN)/python -m scripts.bench.commands $(ARGS)

.PHONY: bench-console
bench-console: $(STAMP) ## Measure the console in Chromium, on 5,000 machines with 50,000 tasks
	@$(BIN)/python -m scripts.console.bench $(ARGS)

catch-up: $(STAMP) ## Measure what a node a million revisions behind, and compaction, cost the cluster
	@$(BIN)/python -m scripts.bench.catch_up $(ARGS)

bench-check: $(STAMP) ## Count the instructions an offer runs, and compare; ARGS=--keep keeps the new counts
	@$(BIN)/python -m tests.sim.cost $(ARGS)

bench-compare: $(STAMP) ## Measure offers beside another source tree, in turns; WITH=HEAD~1 CASE=lone
	@$(BIN)/python -m scripts.bench.compare $(or $(WITH),HEAD) $(CASE) $(ARGS)
