# Run `make` for the targets that a contributor needs. Most others run one part of `make soak` with further options.

BUN_VERSION := 1.5.0
PYTHON ?= python3
VERSION := $(shell sed -n 's/^  "version": "\(.*\)",$$/\1/p' package.json)

# Use bun from PATH if it has this version, or else install it from npm into .bun/.
BUN := $(shell [ "$$(bun --version 2>/dev/null)" = "$(BUN_VERSION)" ] && command -v bun)
ifeq ($(BUN),)
BUN := .bun/node_modules/.bin/bun
BUN_STAMP := .bun/$(BUN_VERSION).stamp
endif

# One for each make, because the workers of a test run may build at the same time.
BUILD := dist/.build-$(shell echo $$PPID)
REPORTS := dist/reports
MODULES_STAMP := node_modules/.install.stamp
VENV_STAMP := .venv/install.stamp
# With directories, whose time changes when a file is deleted or renamed.
SOURCES := $(shell find src proto) $(wildcard tests/scenarios/*.txt) package.json bun.lock tsconfig.json Makefile
COMPILE := src/release/compile.sh $(BUN)

# compile.sh describes the compilers. Each has its own executable, and dist/raftkv is a link to the chosen one.
COMPILERS := aot jit hardened
COMPILER := $(or $(RAFTKV_COMPILER),aot)
ifeq ($(filter $(COMPILER),$(COMPILERS)),)
$(error RAFTKV_COMPILER must be aot, jit or hardened, not "$(COMPILER)")
endif

# The release from which a running cluster can be upgraded.
LAST_RELEASE := 9f757db6

PLATFORMS := linux-x64 linux-arm64 linux-x64-musl linux-arm64-musl darwin-x64 darwin-arm64
SYSTEM = $(shell uname -sm | tr 'A-Z ' 'a-z-' | sed 's/x86_64/x64/; s/aarch64/arm64/')
CPU = $(lastword $(subst -, ,$(SYSTEM)))
THIS_PLATFORM = $(SYSTEM)$(if $(findstring musl,$(shell ldd /bin/sh 2>/dev/null)),-musl)
ARCHIVES := $(PLATFORMS:%=dist/release/raftkv-$(VERSION)-%.tar.gz)
SBOMS := $(ARCHIVES:.tar.gz=.cdx.json)
CHART := dist/release/raftkv-$(VERSION).tgz
CLIENT := dist/release/raftkv-client-$(VERSION).tgz
PACK = tar $(if $(findstring GNU,$(shell tar --version)),--owner=0 --group=0,--uid 0 --gid 0 --no-mac-metadata) -czf

# How many seeds an archive's executable must simulate exactly as the jit build does.
TRACE_SEEDS := 32
# The steps of make publish, which publish.sh describes. STEPS=collect is a dry run.
STEPS := collect push announce

# The name of the image, with its registry if it has one. The image that stands in for etcd's has "-etcd" appended.
IMAGE := raftkv
DOCKER ?= $(if $(shell command -v docker),docker,podman)

# The search for a built-in rule for each source takes most of a second, and the tests run make in each of their processes.
MAKEFLAGS += --no-builtin-rules

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: FORCE help install build release client run generate verify lint fix tools test test-long mutants compiler soak torture chaos outages differ upgrade compare scale sweep conformance kubernetes npm clean

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

build: dist/raftkv ## Build the executable dist/raftkv, in up to a minute; RAFTKV_COMPILER=jit builds a slower one in seconds

release: $(ARCHIVES) $(CHART) $(CLIENT) ## Build archives for Linux and macOS, the Helm chart and the client in dist/release, and test the archives that run here
	$(BUN) src/release/libraries.ts --check
	cd dist/release && shasum -a 256 $(notdir $^ $(SBOMS)) >SHA256SUMS
	$(BUN) tests/release/try-archives.ts --seeds $(TRACE_SEEDS) $(ARCHIVES) >dist/release/TESTED.txt
	@cat dist/release/TESTED.txt

.PHONY: archive musl-archive image try-image save-image check-tag publish

archive: dist/release/raftkv-$(VERSION)-$(THIS_PLATFORM).tested ## Build the archive for this platform in a minute, and then test it for several minutes
	@echo "$(<:.tested=.tar.gz) is ready"

# In a clone, because the Bun and the modules of this checkout need glibc.
musl-archive:
	@mkdir -p dist/release
	$(DOCKER) run --rm --init -v "$(CURDIR):/checkout" docker.io/library/node:26-alpine sh -ec '\
		apk add git make tar; git config --global safe.directory "*"; git clone /checkout /build; \
		make -C /build archive RAFTKV_COMPILER=$(COMPILER) TRACE_SEEDS=$(TRACE_SEEDS); cp /build/dist/release/* /checkout/dist/release/'

image: dist/release/raftkv-$(VERSION)-linux-$(CPU).tar.gz ## Build the images raftkv and raftkv-etcd with Docker or Podman; IMAGE=REGISTRY/NAME renames them
	@rm -rf dist/image && mkdir dist/image && tar -xzf $< -C dist/image --strip-components=1 && chmod -R a+rX dist/image
	$(DOCKER) build -t $(IMAGE):$(VERSION) -f dist/image/Containerfile dist/image
	$(DOCKER) build -t $(IMAGE)-etcd:$(VERSION) --target etcd -f dist/image/Containerfile dist/image
	@rm -r dist/image

# Build both images, and write and read a key in each.
try-image: image
	$(BUN) tests/release/try-images.ts $(DOCKER) $(IMAGE):$(VERSION) $(IMAGE)-etcd:$(VERSION)

save-image: image
	$(DOCKER) save $(IMAGE):$(VERSION) >dist/release/image-$(CPU).tar
	$(DOCKER) save $(IMAGE)-etcd:$(VERSION) >dist/release/image-etcd-$(CPU).tar

check-tag:
	@[ "$$TAG" = "v$(VERSION)" ] || { echo "the tag must be v$(VERSION), as in package.json, not \"$$TAG\"" >&2; exit 1; }

# Only the first step packs anything, so that the later ones publish the files that have the checksums.
publish: $(if $(filter collect,$(STEPS)),$(CHART) $(CLIENT))
	src/release/publish.sh "$(STEPS)" dist/release $(VERSION) $(IMAGE) $(PLATFORMS)

# Build only the npm package raftkv-client, in dist/release.
client: $(CLIENT)

run: build ## Start a cluster of three servers and a frontend on port 8001; Ctrl-C stops them
	@exec ./dist/raftkv --start 3 $(ARGS)

# Most tests wait for processes and timers, so more workers than cores are faster.
WORKERS ?= 4

# The two suites run side by side. The trap passes Ctrl-C on, which the shell hides from background processes.
test: build $(VENV_STAMP) ## Run the quick tests; the last line counts them
	@rm -rf $(REPORTS) && mkdir -p $(REPORTS)
	@.venv/bin/python -m pytest --quiet tests/python --junitxml=$(REPORTS)/python.xml >$(REPORTS)/python.txt 2>&1 & \
	pytest=$$!; trap 'kill $$pytest' INT TERM; \
	$(BUN) test --parallel=$(WORKERS) --no-isolate --dots --reporter=junit --reporter-outfile=$(REPORTS)/bun.xml; bun=$$?; \
	wait $$pytest; python=$$?; trap - INT TERM; cat $(REPORTS)/python.txt; \
	$(BUN) tests/harness/tiers/quick.ts $$bun $$python

test-long: build $(VENV_STAMP) ## Run the long tests of CI, and install what they need; ARGS names parts; needs root
	$(BUN) tests/harness/tiers/long.ts $(ARGS)

tools: install ## Install the programs that make lint and make test use, with apt
	$(BUN) tests/harness/tiers/tools.ts

generate: install ## Generate the TypeScript types in proto/, the WebAssembly, and the libraries of the npm packages
	$(BUN) proto/generate.ts
	$(BUN) src/release/webassembly.ts
	$(BUN) src/release/libraries.ts

verify: install ## Check generated files, types, format, lint and unused code; changes no files
	$(BUN) proto/generate.ts --check
	$(BUN) src/release/webassembly.ts --check
	$(BUN) src/release/libraries.ts --check
	$(BUN) check
	$(BUN) check --project src/web
	$(BUN) fmt --check
	node_modules/.bin/oxlint --deny-warnings
	node_modules/.bin/knip

lint: $(VENV_STAMP) ## Check new Python files with ruff, and new Go code with go vet
	.ci/lint

fix: install ## Format the code and fix lint errors where possible
	$(BUN) fmt
	node_modules/.bin/oxlint --fix

# Change the source in 200 places and count what the tests find; ARGS="--areas start"; continues a run of the same commit.
mutants: install
	$(BUN) tests/harness/mutation/mutants.ts $(ARGS)

soak: build $(VENV_STAMP) ## Check a release with new seeds and real faults, for up to two hours; ARGS names parts; needs root
	$(BUN) tests/harness/tiers/soak.ts $(ARGS)

# Run the checks that a new version of Bun must pass, for about three hours; needs root.
compiler:
	RAFTKV_COMPILER=aot .ci/run
	$(MAKE) soak RAFTKV_COMPILER=aot ARGS="compiler chaos torture/kill-all conformance/s3 release"

# Kill real servers, let their disks fail and make the mistakes of operators, for over an hour.
torture: build
	$(BUN) tests/system/torture/torture.ts

# Run real clusters under faults and check what clients saw, for an hour; needs Go.
chaos: build
	$(BUN) tests/system/chaos/sdk.ts $(ARGS)
	$(BUN) tests/system/chaos/chaos.ts $(ARGS)

# Compare the pauses of etcd and RaftKV in everyday events, for half an hour; ARGS="--seeds 7"; needs root and Go.
outages: build
	$(BUN) tests/system/outages/outages.ts $(ARGS)

# Compare random calls with etcd while members are killed; ARGS="-for 10m -seed 7"; needs Go.
differ: build
	$(BUN) tests/conformance/differ.ts $(ARGS)

# Upgrade a cluster of the last release under load, for a minute; needs the git history.
upgrade: build dist/raftkv-$(LAST_RELEASE)
	$(BUN) tests/system/upgrade/upgrade.ts dist/raftkv-$(LAST_RELEASE)

# Run the steps of make scale for small calls, with the files in memory; needs Go.
compare: build
	TMPDIR=/dev/shm $(BUN) tests/bench/scale.ts -only throughput,frontend $(ARGS)

scale: build ## Measure large stores beside etcd; needs Go
	$(BUN) tests/bench/scale.ts $(ARGS)

# Compare the CPU time of every call with etcd's; ARGS="-only range/"; needs Go.
sweep: build
	$(BUN) tests/bench/scale.ts -sweep $(ARGS)

# Run the parts of make soak that test gRPC, the API of etcd, Kubernetes and S3; needs root.
conformance: build $(VENV_STAMP)
	$(BUN) tests/harness/tiers/soak.ts conformance

# Test the chart and the image on a real node; ARGS names parts; needs root and micromamba.
kubernetes: build dist/raftkv-$(LAST_RELEASE)
	$(BUN) tests/release/kubernetes/kubernetes.ts $(ARGS)

# Install both packages with npm and Bun, and try the command, the imports, Jest, tsc and esbuild; needs the npm registry.
npm: install
	$(BUN) tests/release/try-npm.ts

install: $(MODULES_STAMP) ## Install the dependencies; the other targets do it when needed

clean: ## Remove everything that these targets have created; keeps raft_state/
	rm -rf dist node_modules .venv .bun .pytest_cache
	find tests -name __pycache__ -type d -prune -exec rm -rf {} +

dist/raftkv: dist/$(COMPILER)/raftkv FORCE
	@[ $< -ef $@ ] || ln -f $< $@

# Build into another directory first: servers may be running from the old executable.
$(COMPILERS:%=dist/%/raftkv): dist/%/raftkv: $(SOURCES) $(MODULES_STAMP)
	@rm -rf $(BUILD)-$* && mkdir -p $(BUILD)-$* $(@D)
	$(COMPILE) $* --outfile $(BUILD)-$*/raftkv || { rm -rf $(BUILD)-$*; exit 1; }
	@mv $(BUILD)-$*/raftkv $@ && rm -rf $(BUILD)-$*

# An earlier release, built by its own Makefile with its own dependencies.
dist/raftkv-%: | $(BUN_STAMP)
	@git cat-file -e '$*^{commit}' || { echo "commit $* is missing: this needs a clone with the whole history" >&2; exit 1; }
	@rm -rf $@.source && mkdir -p $@.source
	git archive $* | tar -xf - -C $@.source
	PATH="$(abspath $(dir $(BUN))):$$PATH" $(MAKE) -C $@.source build
	@mv $@.source/dist/raftkv $@ && rm -rf $@.source

# An archive carries the manual and the files that it links to.
PAGES := README.md tests/README.md tests/bench/README.md proto/README.md $(filter src/%.md,$(SOURCES))
LINKED_CODE := $(shell grep -ohE '\].(\.\./)?(src|tests)/[a-z0-9_/.-]+\.(ts|py)' README.md docs/*.md | sed -E 's|^..(\.\./)?||')
MANUAL := $(sort LICENSE config.ini $(PAGES) $(LINKED_CODE) $(wildcard docs/* proto/*.proto proto/etcd/*.proto src/engine/raft/*))

# Bun compiles ahead of time only for the platform that it runs on. It downloads its runtime for another platform from npm.
$(ARCHIVES): FOLDER = $(@:.tar.gz=)
$(ARCHIVES): ITS_COMPILER = $(if $(filter $(THIS_PLATFORM),$*),$(COMPILER),jit)
$(ARCHIVES): dist/release/raftkv-$(VERSION)-%.tar.gz: dist/raftkv $(MANUAL)
	@rm -rf $(FOLDER) && mkdir -p $(FOLDER)/completions
	$(COMPILE) $(ITS_COMPILER) $(if $(filter $(THIS_PLATFORM),$*),,--target=bun-$*) --metafile=$(FOLDER).json --outfile $(FOLDER)/raftkv
	@rm -f $(FOLDER)/*.map
	@$(BUN) src/release/licenses.ts $(FOLDER).json >$(FOLDER)/THIRD-PARTY-LICENSES.txt
	@$(BUN) src/release/sbom.ts $(FOLDER).json $(FOLDER)/raftkv $* $(ITS_COMPILER) >$(FOLDER)/sbom.cdx.json
	@cp $(FOLDER)/sbom.cdx.json $(FOLDER).cdx.json
	@dist/raftkv completion bash >$(FOLDER)/completions/raftkv
	@dist/raftkv completion zsh >$(FOLDER)/completions/_raftkv
	@dist/raftkv completion fish >$(FOLDER)/completions/raftkv.fish
	@cp src/release/chart/alerts.yaml src/release/chart/dashboard.json $(FOLDER)
	@tar -cf - $(MANUAL) | tar -xf - -C $(FOLDER)
	@$(if $(filter linux-%64,$*),cp src/release/raftkv@.service src/release/raftkv-backup.service src/release/raftkv-follow.service src/release/Containerfile src/release/compose.yaml src/release/kubernetes.yaml $(FOLDER))
	@$(if $(filter linux-%64,$*),cp -R src/release/chart $(FOLDER))
	$(PACK) $@ -C $(@D) $(notdir $(FOLDER))
	@rm -r $(FOLDER) $(FOLDER).json
	@echo "$@ is built"

dist/release/%.tested: dist/release/%.tar.gz
	$(BUN) tests/release/try-archives.ts --seeds $(TRACE_SEEDS) $< >$@
	@cat $@

# The package of a chart is an archive of its folder, so a release needs no Helm. Its default image is IMAGE.
$(CHART): REGISTRY = $(if $(findstring /,$(IMAGE)),$(firstword $(subst /, ,$(IMAGE))))
$(CHART): FORCE
	@mkdir -p $(@D) $(BUILD)-chart && cp -R src/release/chart $(BUILD)-chart/raftkv
	@sed -e 's|^  registry: ""|  registry: "$(REGISTRY)"|' -e 's|^  repository: raftkv|  repository: $(IMAGE:$(REGISTRY)/%=%)|' \
		src/release/chart/values.yaml >$(BUILD)-chart/raftkv/values.yaml
	@echo 'annotations: { raftkv/default-registry: "$(REGISTRY)" }' >>$(BUILD)-chart/raftkv/Chart.yaml
	$(PACK) $@ -C $(BUILD)-chart raftkv
	@rm -r $(BUILD)-chart

$(CLIENT): $(wildcard src/release/generated/index.* src/release/client-*) package.json LICENSE | $(BUN_STAMP)
	$(BUN) src/release/client-package.ts $@

# Without a lock file, bun install --frozen-lockfile installs any version and succeeds.
$(MODULES_STAMP): package.json $(wildcard bun.lock) $(BUN_STAMP)
	@test -f bun.lock || { echo "bun.lock is missing: restore it with \"git checkout bun.lock\"" >&2; exit 1; }
	$(BUN) install --frozen-lockfile
	@touch $@

# npm may be configured not to run the package's install script, which downloads the executable.
.bun/$(BUN_VERSION).stamp:
	@mkdir -p .bun
	npm install --prefix .bun --no-save --no-audit --no-fund bun@$(BUN_VERSION)
	@[ "$$($(BUN) --version 2>/dev/null)" = "$(BUN_VERSION)" ] || node .bun/node_modules/bun/install.js
	@[ "$$($(BUN) --version)" = "$(BUN_VERSION)" ] || { echo "bun $(BUN_VERSION) does not run here: see .bun/" >&2; exit 1; }
	@touch $@

$(VENV_STAMP): tests/python/requirements.txt .python-version
	$(PYTHON) -m venv --clear .venv
	.venv/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	@touch $@
