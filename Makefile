# Two commands do all that a newcomer needs, set-up in them: `make up` and `make test`.
# As root on Debian with a Rust toolchain.

NODES ?= 3
UP_FLAGS ?=
MAKEFLAGS += --no-print-directory
# A first build takes a quarter less time without incremental compilation.
export CARGO_INCREMENTAL ?= 0
# Under `make --jobs`, Cargo must not look for make's jobserver.
CARGO := MAKEFLAGS= cargo
# What a node needs, and what the demo's images and registry need: a command or a file, and the package
# that brings it where it is missing.
NEEDED := gcc:gcc /usr/include/stdio.h:libc6-dev containerd:containerd ctr:containerd runc:runc \
	/usr/lib/cni/ptp:containernetworking-plugins iptables:iptables nft:nftables ip:iproute2 \
	docker-registry:docker-registry skopeo:skopeo umoci:umoci curl:curl pgrep:procps
# The browser of the tests, the tool that tells it whom to trust, WireGuard whatever the kernel, and a clock to move.
TEST_NEEDED := chromium-headless-shell:chromium-headless-shell certutil:libnss3-tools \
	wg:wireguard-tools wireguard-go:wireguard-go faketime:faketime
# What the figures are put beside.
BENCH_NEEDED := etcd:etcd-server haproxy:haproxy wrk:wrk

.PHONY: up build build-quick packages images clients test test-slow test-full build-tests lint audit newest e2e soak soak-control soak-members \
	soak-nodes soak-shop vm package vms test-vms test-node vms-image test-s3 test-upgrade test-upstream \
	conformance properties mutants cargo-mutants fuzz bench clean

## A cluster of three nodes on this machine, until Ctrl-C
up: packages
	@$(MAKE) --jobs 2 $(if $(RELEASE),build,build-quick) images
	$(if $(RELEASE),,@echo 'This build is not optimized. For an optimized one: make up RELEASE=1')
	target/bin/rkube up --nodes $(NODES) --registry-images target/images $(UP_FLAGS)

## Optimized rkube and rkubectl in target/release. target/bin links to whichever profile was built last
build:
	$(CARGO) build --release --bins
	@$(call link,release)

# Only the store's simulations need it optimized.
build-quick:
	$(CARGO) build --bins --config profile.dev.package.rkube-store.opt-level=0
	@$(call link,debug)

link = mkdir -p target/bin && ln -sf ../$(1)/rkube ../$(1)/rkubectl target/bin

## Static programs as .deb, .rpm and .tar.gz, in target/package
package:
	@manifests/packages.sh gcc:gcc /usr/include/stdio.h:libc6-dev jq:jq rpmbuild:rpm
	packaging/build.sh target/package

packages:
	@manifests/packages.sh $(NEEDED)

images: packages
	manifests/images/build.sh target/images

# The official clients in other languages, each in a folder of its own; which versions stands beside
# their trials, so that a day's run is like the last one's.
CLIENTS := target/clients
clients: $(CLIENTS)/python/ready $(CLIENTS)/node/ready
	@tests/clients/kubectl.sh $(CLIENTS)/kubectl

$(CLIENTS)/python/ready: tests/clients/python/requirements.txt
	@python3 -c 'import ensurepip, venv' 2>/dev/null || { apt-get update -qq && \
		DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-remove python3-venv; }
	python3 -m venv $(@D) && $(@D)/bin/pip install --quiet --disable-pip-version-check -r $< && touch $@

# It waits for the other client, because only one apt-get can install at a time.
$(CLIENTS)/node/ready: tests/clients/node/package.json tests/clients/node/package-lock.json | $(CLIENTS)/python/ready
	@manifests/packages.sh node:nodejs npm:npm
	mkdir -p $(@D) && cp $^ $(@D) && npm ci --silent --no-audit --no-fund --prefix $(@D)
	@# npm that is interrupted says that all went well.
	test -d $(@D)/node_modules && touch $@

# Clippy compiles what is tested: a separate check would compile all libraries again.
test test-slow: export RUSTC_WORKSPACE_WRAPPER = clippy-driver
test test-slow: export CLIPPY_ARGS = -Dwarnings
# The same cases in every run; `make properties` looks for new ones.
test test-slow: export PROPTEST_RNG_SEED ?= 1
test test-slow e2e: NEEDED += $(TEST_NEEDED)

## Format, lints, unit, property, API, simulation and scenario tests, and the README's examples with real containers
test: packages
	@rm -f target/test-times
	cargo fmt --all --check
	@$(MAKE) --jobs 2 build-tests clients images
	@$(MAKE) --jobs 2 suite-libraries suite-scenario suite-readme suite-unit
	@cat target/test-times

## All other suites that CI runs
# members measures short times and runs alone. e2e often waits for containers, so the others run beside it.
test-slow: packages images clients
	@rm -f target/test-times
	$(TIMED) build cargo build --workspace --all-targets
	@$(MAKE) suite-members
	@$(MAKE) --jobs 2 $(addprefix suite-,$(filter-out members scenario,$(SUITES)) $(SEPARATE))
	@cat target/test-times

## Both
test-full:
	@$(MAKE) test
	@$(MAKE) test-slow

# The [[test]] targets of the root package.
SUITES := $(shell sed -n '/^\[\[test]]/,/^$$/s/^name = "\(.*\)"/\1/p' Cargo.toml)
# Groups of e2e that mostly wait for node timeouts. Each runs with a cluster of its own.
SEPARATE := lost_nodes failures
TIMED := MAKEFLAGS= tests/timed.sh
LIBRARIES := --workspace --exclude rkube --tests

build-tests:
	$(TIMED) 'build of the libraries and their tests' cargo test --no-run $(LIBRARIES)
	$(TIMED) 'build of the programs and their tests' cargo test --no-run --lib --test scenario --test e2e

suite-libraries: SELECTION = $(LIBRARIES)
suite-unit: SELECTION = --lib
$(addprefix suite-,readme $(SEPARATE)): SELECTION = --test e2e -- $*::
suite-e2e: SELECTION = --test e2e -- $(patsubst %,--skip %::,readme $(SEPARATE))
# These suites run API servers inside the test process.
suite-libraries suite-unit: WRAPPER = tests/private-tmp.sh
suite-%:
	$(TIMED) $* $(WRAPPER) cargo test $(or $(SELECTION),--test $*)

## The libraries' tests with CASES random cases for each property, others each time
properties:
	PROPTEST_CASES=$(or $(CASES),20000) cargo test --workspace --lib

## Format and lints alone
lint:
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings

## Licences, sources and security advisories of all crates, by deny.toml
# Advisories come last and apart: without their database they fail, and the others have been told.
audit: export PATH := $(PATH):$(CURDIR)/target/cargo-deny/bin
audit:
	@cargo deny --version 2>/dev/null || micromamba create -qy -p $(CURDIR)/target/cargo-deny -c conda-forge cargo-deny \
		|| { echo 'cargo-deny is missing: cargo install --locked cargo-deny' >&2; exit 1; }
	cargo deny --locked --workspace check licenses sources
	cargo deny --locked --workspace check advisories $(AUDIT_FLAGS)

## The newest crates that Cargo.toml allows, which `cargo install` takes without --locked: in a copy
## of the tree, so that Cargo.lock stays as it is. The scenarios start a server and use it
NEWEST := target/newest
newest:
	rm -rf $(NEWEST)/tree && mkdir -p $(NEWEST)/tree
	git ls-files -z --cached --others --exclude-standard \
		| tar --create --null --files-from=- --ignore-failed-read | tar --extract -C $(NEWEST)/tree
	cd $(NEWEST)/tree && cargo update && CARGO_TARGET_DIR=$(abspath $(NEWEST)/target) \
		cargo test --workspace --lib --test scenario

## Only the tests with real containers
e2e: packages images clients
	cargo test --test e2e

## Whole control planes under users' actions and faults, one for each of SEEDS (a number, or a range)
# So many at once keep two cores busy. The directories lie in memory, since no disk is under test.
soak-control:
	cargo test --release -p rkube-sim --no-run
	TMPDIR=/dev/shm SIM_SEEDS=$(or $(SEEDS),10000) SIM_AT_ONCE=32 cargo test --release -p rkube-sim -- --nocapture

## Three real members, their leader killed, paused and cut off under load: FAULTS of each kind
FAULTS ?= 100
soak-members:
	RKUBE_FAULTS=$(FAULTS) cargo test --test members -- --nocapture 'nothing is lost'

## Nodes under random deaths, for so many ROUNDS or MINUTES, each time others unless SEED is given
soak-nodes: packages images
	RKUBE_SOAK_ROUNDS=$(or $(ROUNDS),1000) $(if $(MINUTES),RKUBE_SOAK_MINUTES=$(MINUTES)) \
		RKUBE_SOAK_SEED=$(or $(SEED),$$(date +%s)) cargo test --test soak -- --nocapture

## The shop of manifests/shop.yaml under load: its database's pod, node and control plane killed, each KILLS
## times, at moments that SEED repeats
KILLS ?= 20
soak-shop: packages images
	RKUBE_SHOP_KILLS=$(KILLS) $(if $(SEED),RKUBE_SHOP_SEED=$(SEED)) \
		cargo test --test e2e -- --nocapture no_order_is_lost

## Simulated clusters under faults for MINUTES (default 10), from SEED on
soak:
	cargo run --release -p rkube-store --features sim --example soak -- $(or $(MINUTES),10) $(or $(SEED),1000)

## Tests that need what many machines lack (quotas, cgroup v2, CAP_SYS_RESOURCE, NFS, firewalld, WireGuard), in an emulated machine of Debian's
# Cargo hands each test program to the machine, where the checkout lies at the same path.
vm: NEEDED += mmdebstrap:mmdebstrap qemu-system-$(shell uname -m):qemu-system-x86
vm: packages images build-quick
	tests/vm/build.sh target/vm
	cargo test --config "target.'cfg(all())'.runner = '$(CURDIR)/tests/vm/run.sh'" \
		-p rkube-net -p rkube-kubelet --lib --test kubelet --test machines -- --ignored
	skopeo copy --quiet oci:target/images/web_1 oci-archive:target/vm/web.tar:web:1
	tests/vm/run.sh tests/vm/oom.sh

## Three emulated machines with systemd and the package, until Ctrl-C
vms: vms-image
	tests/vms/run.sh play

## The manual's commands on them, and machines that fail
test-vms: vms-image
	tests/vms/run.sh test

## One of them: cgroup v2 and AppArmor with containerd 1.7 and 2, the node's own and a stock one; SETUPS for some
test-node: vms-image
	tests/vms/extras.sh target/vms/extras
	tests/vms/run.sh node $(SETUPS)

vms-image: images package
	@manifests/packages.sh mmdebstrap:mmdebstrap qemu-system-$(shell uname -m):qemu-system-x86 ssh:openssh-client
	tests/vms/build.sh target/vms/image

## Three members and a node of the commit FROM, replaced by today's one at a time
FROM ?= ec86cc0
test-upgrade: packages images target/earlier/$(FROM)/rkube
	RKUBE_EARLIER=$(CURDIR)/target/earlier/$(FROM)/rkube cargo test --test e2e -- --ignored upgrade

target/earlier/%/rkube:
	mkdir -p $(@D)/tree && git archive $* | tar --extract -C $(@D)/tree
	cd $(@D)/tree && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --bin rkube
	mv $(@D)/tree/target/debug/rkube $@ && rm -r $(@D)/tree

UPSTREAM_DIR ?= target/upstream

## The same seeded writes to rkube and to kube-apiserver, with the responses compared: see CONTRIBUTING.md
test-upstream: OPTIMIZED := $(foreach crate,api cel primitives apiserver upstream,--config profile.dev.package.rkube-$(crate).opt-level=2)
test-upstream: $(UPSTREAM_DIR)/bin/kube-apiserver
	cargo test $(OPTIMIZED) -p rkube-upstream --no-run
	UPSTREAM_DIR=$(abspath $(UPSTREAM_DIR)) MANIFESTS=$(abspath $(MANIFESTS)) \
		unshare --net --pid --fork --kill-child sh -c \
		'ip link set lo up && TMPDIR=/dev/shm cargo test $(OPTIMIZED) -p rkube-upstream -- --ignored --nocapture'

$(UPSTREAM_DIR)/bin/kube-apiserver:
	@command -v micromamba >/dev/null || { echo "Install micromamba, or put kube-apiserver 1.34 and etcd into $(@D)." >&2; exit 1; }
	micromamba create --yes --prefix $(abspath $(UPSTREAM_DIR)) --override-channels --channel conda-forge kubernetes-server=1.34 etcd

## Upstream's e2e suite, whose binary is E2E, against `rkube up`: see docs/conformance.md
conformance: NEEDED += jq:jq
conformance: packages $(if $(RKUBE),,build)
	tests/upstream/e2e.sh $(or $(RKUBE),target/release/rkube) target/conformance

## Backups in a bucket of `rclone serve s3`, which rclone has from 1.65 on (Debian 12's is older)
test-s3:
	cargo test --test scenario -- --ignored backup

## Historical bugs put back one at a time: does the simulator find them? See tests/mutants
mutants:
	tests/mutants/run

## Every small change to the store's code, one at a time: do its tests notice? Takes a day; SHARD=k/n
## takes a part of it
SHARD ?= 0/1
cargo-mutants:
	command -v cargo-mutants > /dev/null || cargo install --locked cargo-mutants
	cargo mutants --package rkube-store --shard $(SHARD) --output target

## Fuzz every parser that takes bytes from outside, each for SECONDS (default 60); TARGET for one
# The stable compiler will do: there is no unsafe code to put a sanitizer on.
FUZZ_TARGETS := $(notdir $(wildcard fuzz/seeds/*))
fuzz:
	command -v cargo-fuzz > /dev/null || cargo install --locked cargo-fuzz
	for target in $(or $(TARGET),$(FUZZ_TARGETS)); do mkdir -p fuzz/corpus/$$target; \
		RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none $$target \
			fuzz/corpus/$$target fuzz/seeds/$$target -- \
			-max_total_time=$(or $(SECONDS),60) -timeout=10 -rss_limit_mb=2048 || exit 1; done

## Figures, each beside its floor or a peer of the same run
bench: NEEDED += $(BENCH_NEEDED)
bench: packages build images
	cargo bench --bench figures

clean:
	cargo clean
