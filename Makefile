# Start with `make up` and `make test`. Both install the packages that they need.
# Run them as root on Debian, with a Rust toolchain installed. `make up` and `make simulate` also work without root.

NODES ?= 3
UP_FLAGS ?=
MAKEFLAGS += --no-print-directory
# Under `make --jobs`, Cargo must not use make's jobserver.
CARGO := MAKEFLAGS= cargo
# Huge pages make rustc's allocator faster.
export MALLOC_CONF ?= thp:always,metadata_thp:always
# Unoptimized builds run Clippy while they compile, because a separate lint run would compile all libraries again. The
# wrapper is part of an artifact's hash, so `make up` also uses it, and shares its artifacts with the tests.
LINTER := $(if $(RELEASE),,$(if $(shell cargo clippy --version 2>/dev/null),$(CURDIR)/tests/rustc.sh))
# Dependencies of a node and of the demo's images and registry. Each entry is a command or a file,
# followed by the package to install if it is missing.
NEEDED := gcc:gcc /usr/include/stdio.h:libc6-dev containerd:containerd ctr:containerd runc:runc crun:crun \
	/usr/lib/cni/ptp:containernetworking-plugins iptables:iptables nft:nftables ip:iproute2 \
	docker-registry:docker-registry skopeo:skopeo umoci:umoci curl:curl pgrep:procps
# Dependencies of a rootless cluster, and of the volume images that only root can mount.
ROOTLESS_NEEDED := newuidmap:uidmap slirp4netns:slirp4netns
ROOT_NEEDED := mkfs.ext4:e2fsprogs
NEEDED += $(if $(filter-out 0,$(shell id -u)),$(ROOTLESS_NEEDED),$(ROOT_NEEDED))
# Test dependencies: a browser, a tool to edit its trust store, WireGuard on any kernel, a fake clock, an ACME CA, dig,
# restic with a database to back up, btrfs for standby copies, xz to write archives, and rsync for the cache of CI.
TEST_NEEDED := chromium-headless-shell:chromium-headless-shell certutil:libnss3-tools \
	wg:wireguard-tools wireguard-go:wireguard-go faketime:faketime pebble:pebble openssl:openssl restic:restic sqlite3:sqlite3 \
	btrfs:btrfs-progs jq:jq xz:xz-utils rsync:rsync dig:bind9-dnsutils
# The baselines that the benchmarks compare against, a browser and a load generator.
BENCH_NEEDED := buildah:buildah chromium-headless-shell:chromium-headless-shell etcd:etcd-server haproxy:haproxy wrk:wrk \
	restic:restic btrfs:btrfs-progs jq:jq

.PHONY: up simulate anywhere test-userns test-containerd-upgrade build build-quick packages images clients test test-slow test-full lint audit newest e2e soak \
	vm vms test-vms test-node vms-image test-s3 test-upgrade test-upstream test-buildah test-docker docker-engine \
	conformance properties mutants cargo-mutants fuzz bench clean \
	static package image dist-linux dist-macos dist-windows release toolchain lint-workflows \
	test-steps test-slow-steps format-and-tools test-packages e2e-tools build-tests build-slow-tests

## Run a three-node cluster on this machine until Ctrl-C
up:
	@$(MAKE) packages || { echo '`make simulate` runs a cluster with simulated nodes, which needs none of them.' >&2; exit 1; }
	@$(MAKE) --jobs 2 $(if $(RELEASE),build,build-quick) images
	$(if $(RELEASE),,@echo 'This build is not optimized. For an optimized one: make up RELEASE=1')
	target/bin/rkube up --nodes $(NODES) --registry-images target/images $(UP_FLAGS)

## Run a cluster with simulated nodes, which needs no privileges and no container runtime
simulate:
	@manifests/packages.sh gcc:gcc /usr/include/stdio.h:libc6-dev
	@$(MAKE) $(if $(RELEASE),build,build-quick)
	target/bin/rkube up --simulate --nodes $(NODES) $(UP_FLAGS)

## Build optimized rkube and rkubectl in target/release. target/bin links to the profile that was built last
build:
	$(CARGO) build --release --bins
	@$(call link,release)

build-quick:
	RUSTC_WORKSPACE_WRAPPER='$(LINTER)' $(CARGO) build --bins
	@$(call link,debug)

link = mkdir -p target/bin && ln -sf ../$(1)/rkube ../$(1)/rkubectl target/bin

# ARCH is amd64 or arm64. CROSS is empty if it is this machine's.
HOST_ARCH := $(subst x86_64,amd64,$(subst aarch64,arm64,$(shell uname -m)))
ARCH := $(HOST_ARCH)
CROSS := $(filter-out $(HOST_ARCH),$(ARCH))
MACHINE := $(subst amd64,x86_64,$(subst arm64,aarch64,$(ARCH)))
LINUX_TARGET := $(MACHINE)-unknown-linux-gnu
STATIC := target/static/$(ARCH)
PACKAGE_DIR := target/package$(if $(CROSS),-$(ARCH))
CROSS_NEEDED := $(MACHINE)-linux-gnu-gcc:gcc-$(subst _,-,$(MACHINE))-linux-gnu qemu-$(MACHINE):qemu-user \
	/usr/$(MACHINE)-linux-gnu/include/stdio.h:libc6-dev-$(ARCH)-cross

static:
	$(if $(filter amd64 arm64,$(ARCH)),,$(error ARCH must be amd64 or arm64))
	@manifests/packages.sh gcc:gcc /usr/include/stdio.h:libc6-dev $(if $(CROSS),$(CROSS_NEEDED))
	MAKEFLAGS= packaging/static.sh $(STATIC) $(LINUX_TARGET)

## Package static binaries as .deb, .rpm and .tar.gz in target/package. With ARCH=arm64 or ARCH=amd64 on the other
## architecture, cross-compile them into target/package-ARCH
package: static
	@manifests/packages.sh jq:jq rpmbuild:rpm
	packaging/build.sh $(PACKAGE_DIR) $(STATIC) $(LINUX_TARGET)

## Build the OCI image rkube:VERSION for this machine's architecture as target/rkube-image.tar
image: $(if $(CROSS),,static)
	$(if $(CROSS),$(error The image for $(ARCH) must be built on a machine of that architecture))
	@manifests/packages.sh jq:jq mmdebstrap:mmdebstrap umoci:umoci
	packaging/image.sh target/rkube-image.tar $(STATIC)

# The files of a release. CONTRIBUTING.md describes the procedure.
DIST := target/dist

## Copy this architecture's packages and image to target/dist
dist-linux: package image
	mkdir -p $(DIST) && cp $(PACKAGE_DIR)/rkube[-_]* $(DIST)
	cp target/rkube-image.tar $(DIST)/rkube-$$(packaging/version.sh)-image-$(MACHINE).tar

## On macOS, package rkubectl for both architectures in target/dist
dist-macos:
	packaging/client.sh $(DIST) aarch64-apple-darwin
	packaging/client.sh $(DIST) x86_64-apple-darwin

## On Debian, cross-compile and package rkubectl for Windows in target/dist
dist-windows:
	@manifests/packages.sh gcc:gcc jq:jq x86_64-w64-mingw32-gcc:gcc-mingw-w64-x86-64
	packaging/client.sh $(DIST) x86_64-pc-windows-gnu

## Add the install script and checksums to target/dist, and upload it as a draft release of TAG to the URL REPOSITORY
release:
	packaging/release.sh $(DIST) "$$REPOSITORY" "$$TAG"
	gh release create "$$TAG" --repo "$$REPOSITORY" --draft --verify-tag --title "$$TAG" \
		--notes "See [CHANGELOG.md]($$REPOSITORY/blob/$$TAG/CHANGELOG.md)." $(DIST)/*

# The Rust release of CI and of the published binaries. A rust-toolchain.toml would make every user download it.
RUST_TOOLCHAIN := 1.100.1

## Use RUST_TOOLCHAIN in this checkout, and install it if necessary. `rustup override unset` reverts this
toolchain:
	@for tool in cargo-clippy rustfmt; do RUSTUP_AUTO_INSTALL=0 rustup which --toolchain $(RUST_TOOLCHAIN) $$tool >/dev/null 2>&1 \
		|| rustup toolchain install $(RUST_TOOLCHAIN) --profile minimal --component clippy,rustfmt --no-self-update || exit; done
	rustup override set $(RUST_TOOLCHAIN)

packages:
	@manifests/packages.sh $(NEEDED)

images: packages
	manifests/images/build.sh target/images

# The official clients for other languages, each in a separate directory. Their versions are pinned
# in tests/clients, so that runs are reproducible.
CLIENTS := target/clients
clients: $(CLIENTS)/python/ready $(CLIENTS)/node/ready
	@tests/clients/kubectl.sh $(CLIENTS)/kubectl

$(CLIENTS)/python/ready: tests/clients/python/requirements.txt
	@python3 -c 'import ensurepip, venv' 2>/dev/null || { apt-get update -qq && \
		DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-remove python3-venv; }
	python3 -m venv $(@D) && $(@D)/bin/pip install --quiet --disable-pip-version-check -r $< && touch $@

$(CLIENTS)/node/ready: tests/clients/node/package.json tests/clients/node/package-lock.json
	@command -v npm >/dev/null || { echo 'The tests need Node.js 26 or later, with npm.' >&2; exit 1; }
	mkdir -p $(@D) && cp $^ $(@D) && npm ci --engine-strict --loglevel error --no-audit --no-fund --prefix $(@D)
	@# npm exits with status 0 when it is interrupted.
	test -d $(@D)/node_modules && touch $@

# The [[test]] targets of the root package.
SUITES := $(shell sed -n '/^\[\[test]]/,/^$$/s/^name = "\(.*\)"/\1/p' Cargo.toml)
TEST_TARGETS := test test-slow $(addprefix suite-,$(SUITES))
OTHER_TEST_TARGETS := properties soak test-buildah test-docker test-s3 test-userns test-containerd-upgrade
# Even an empty value is part of the hash, so the tests could not reuse the artifacts of `make build`.
ifneq ($(LINTER),)
$(TEST_TARGETS) $(OTHER_TEST_TARGETS): export RUSTC_WORKSPACE_WRAPPER = $(LINTER)
endif
# Use the same property test cases in every run; `make properties` tries new ones.
$(TEST_TARGETS): export PROPTEST_RNG_SEED ?= 1
TIMED := tests/timed.sh
PROFILE := $(if $(RELEASE),--release)
# How many suites run at a time. They often wait, so this exceeds the number of cores.
JOBS ?= 3

## Check formatting and lints; run the unit, property, API, simulation and scenario tests, and the README's
## examples with real containers
test:
	@$(TIMED) 'make test' $(MAKE) test-steps

# The longest suites start first.
test-steps:
	@manifests/packages.sh $(NEEDED) jq:jq
	@cargo clippy --version >/dev/null
	@$(MAKE) --jobs 2 build-tests format-and-tools
	@$(MAKE) --jobs $(JOBS) --keep-going $(addprefix run-,libraries kubelet scenario simulation api shard-readme store unit)

# One step after another, because only one apt-get can install at a time.
format-and-tools:
	$(CARGO) fmt --all --check
	@$(MAKE) --jobs 1 test-packages clients images

## Run all other CI suites
test-slow:
	@$(TIMED) 'make test-slow' $(MAKE) test-slow-steps

# `members` is timing-sensitive and runs alone.
test-slow-steps: test-packages
	@$(MAKE) --jobs 2 build-slow-tests e2e-tools
	@$(MAKE) run-members
	@shards=$$($(SHARDS) | grep -vx readme) && $(MAKE) --jobs $(JOBS) --keep-going $$(printf 'run-shard-%s ' $$shards) \
		$(addprefix run-,anywhere $(filter-out e2e members scenario,$(SUITES)))

## Run `test`, then `test-slow`
test-full:
	@$(MAKE) test
	@$(MAKE) test-slow

## Run the end-to-end tests whose name contains TEST, or all. RELEASE=1 uses the optimized binaries
e2e: suite-e2e

LIBRARIES := --workspace --exclude rkube --tests
# Prints the shards of the e2e suite, in their order.
SHARDS := $(CARGO) test $(PROFILE) --quiet --test e2e -- --list | sed 's/^\[\([a-z-]*\)\].*/\1/' | uniq

## Run one suite, such as `suite-conformance`, with the same variables as `e2e`
$(addprefix suite-,$(SUITES)): suite-%: e2e-tools
	tests/build.sh $(PROFILE) --test $*
	@list() { $(CARGO) test $(PROFILE) --quiet --test $* -- --list "$$@" "$$TEST"; }; \
		[ "$$(list)" != "$$(list --ignored)" ] \
		|| { echo "no test of $* has '$$TEST' in its name, or only ignored ones, which have their own targets" >&2; exit 1; }
	@$(TIMED) $* env $(CARGO) test $(PROFILE) --test $* -- "$$TEST"

suite-anywhere: test-packages images $(if $(RELEASE),build,build-quick)
	@$(MAKE) run-anywhere

test-packages:
	@manifests/packages.sh $(NEEDED) $(TEST_NEEDED)

e2e-tools: test-packages images clients

build-tests:
	@$(TIMED) 'build of the libraries and their tests' tests/build.sh $(PROFILE) $(LIBRARIES)
	@$(TIMED) 'build of the binaries and their tests' tests/build.sh $(PROFILE) --lib --test scenario --test e2e

build-slow-tests:
	@$(TIMED) 'build of the other suites' tests/build.sh $(PROFILE) $(if $(RELEASE),--tests,--workspace --all-targets)

# The targets run-* expect that everything is built and installed.
run-libraries: SELECTION = $(LIBRARIES) $(addprefix --exclude rkube-,apiserver kubelet net sim store)
run-kubelet: SELECTION = --package rkube-kubelet --package rkube-net --tests
run-api: SELECTION = --package rkube-apiserver --tests
run-simulation: SELECTION = --package rkube-sim --tests
run-store: SELECTION = --package rkube-store --tests
run-unit: SELECTION = --lib
# These suites run API servers inside the test process.
run-libraries run-kubelet run-api run-simulation run-store run-unit: WRAPPER = tests/private-tmp.sh
run-%:
	@$(TIMED) $* env MAKEFLAGS= $(WRAPPER) cargo test $(PROFILE) --no-fail-fast $(or $(SELECTION),--test $*)
run-shard-%:
	@$(TIMED) 'e2e [$*]' env $(CARGO) test $(PROFILE) --test e2e -- '[$*]'
run-anywhere: anywhere
	@for test in simulate rootless container; do $(TIMED) "anywhere: $$test" tests/anywhere/$$test.sh || exit; done

# Prepares tests/anywhere with the binaries in BINDIR.
BINDIR := target/$(if $(RELEASE),release,debug)
anywhere:
	@manifests/packages.sh $(ROOTLESS_NEEDED) dnsmasq:dnsmasq-base jq:jq mmdebstrap:mmdebstrap
	@$(TIMED) 'anywhere: image' tests/anywhere/prepare.sh $(BINDIR)

## Run the library tests with CASES (default 20000) new random cases for each property
properties:
	PROPTEST_CASES=$(or $(CASES),20000) cargo test --workspace --lib

## Check only formatting and lints
lint:
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings

## Check the GitHub workflows with actionlint
lint-workflows: export PATH := $(PATH):$(CURDIR)/target/actionlint/bin
lint-workflows:
	@command -v actionlint >/dev/null || micromamba create -qy -p $(CURDIR)/target/actionlint -c conda-forge actionlint \
		|| { echo 'actionlint is missing: install it, or install micromamba' >&2; exit 1; }
	actionlint .github/workflows/*.yml

## Check the licences, sources and security advisories of all crates against deny.toml
# Advisories are checked separately and last: that check fails without its database, and must not hide the other results.
audit: export PATH := $(PATH):$(CURDIR)/target/cargo-deny/bin
audit:
	@cargo deny --version 2>/dev/null || micromamba create -qy -p $(CURDIR)/target/cargo-deny -c conda-forge cargo-deny \
		|| { echo 'cargo-deny is missing: cargo install --locked cargo-deny' >&2; exit 1; }
	cargo deny --locked --workspace check licenses sources
	cargo deny --locked --workspace check advisories $(AUDIT_FLAGS)

## Run the library and scenario tests with the newest crates that Cargo.toml allows, which `cargo install`
## uses without --locked. Works on a copy of the tree, so that Cargo.lock is not modified
NEWEST := target/newest
newest: clients
	rm -rf $(NEWEST)/tree && mkdir -p $(NEWEST)/tree/target
	ln -s $(abspath $(CLIENTS)) $(NEWEST)/tree/target
	git ls-files -z --cached --others --exclude-standard \
		| tar --create --null --files-from=- --ignore-failed-read | tar --extract -C $(NEWEST)/tree
	cd $(NEWEST)/tree && cargo update && RKUBE_COMMIT=$$(git rev-parse HEAD) CARGO_TARGET_DIR=$(abspath $(NEWEST)/target) \
		cargo test --no-fail-fast --workspace --lib --test scenario

## Run the long test NAME. Without NAME, list them; CONTRIBUTING.md has their variables
soak:
	@tests/soak/run.sh "$$NAME"

## Run the tests that need quotas, cgroup v2, CAP_SYS_RESOURCE, NFS, firewalld or WireGuard in a Debian VM
# Cargo runs each test binary in the VM, where the checkout has the same path.
vm: NEEDED += mmdebstrap:mmdebstrap qemu-system-$(shell uname -m):qemu-system-x86
vm: packages images
	tests/vm/build.sh target/vm
	cargo test --config "target.'cfg(all())'.runner = '$(CURDIR)/tests/vm/run.sh'" \
		-p rkube-net -p rkube-kubelet --lib --test kubelet --test machines -- --ignored
	@# Under emulation, an unoptimized control plane is too slow.
	@$(MAKE) static
	@$(MAKE) anywhere BINDIR=$(STATIC)
	tests/vm/run.sh tests/vm/oom.sh
	VM_INIT=systemd tests/vm/run.sh tests/anywhere/rootless.sh
	tests/vm/run.sh tests/anywhere/container.sh

## Run a cluster on three VMs with systemd and the .deb package until Ctrl-C
vms: vms-image
	tests/vms/run.sh play

## Run the manual's commands and machine failure tests on three VMs, and a site on one VM with 512 MB
test-vms: vms-image
	tests/vms/run.sh test
	tests/vms/run.sh tutorial
	tests/vms/run.sh maintenance
	tests/vms/run.sh small

## Test cgroup v2 and AppArmor on one VM with containerd 1.7 and 2, rkube-managed and stock. SETUPS selects a subset
test-node: vms-image
	tests/debian-packages.sh target/vms/extras forky containerd
	tests/vms/run.sh node $(SETUPS)

vms-image: images package
	@manifests/packages.sh mmdebstrap:mmdebstrap qemu-system-$(shell uname -m):qemu-system-x86 ssh:openssh-client \
		psql:postgresql-client jq:jq pebble:pebble openssl:openssl python3:python3
	tests/vms/build.sh target/vms/image

## Test a rolling upgrade of three members and a node from commit FROM to the current tree, and a Compose project of FROM
FROM ?= 4a4d09ce
test-upgrade: packages images target/earlier/$(FROM)/rkube
	RKUBE_EARLIER=$(CURDIR)/target/earlier/$(FROM)/rkube cargo test --test e2e -- --ignored '(make test-upgrade)' \
		$$(git cat-file -e $(FROM):compose 2>/dev/null || echo --skip compose_project)

target/earlier/%/rkube:
	mkdir -p $(@D)/tree && git archive $* | tar --extract -C $(@D)/tree
	cd $(@D)/tree && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --bin rkube --bin rkubectl
	mv $(@D)/tree/target/debug/rkubectl $(@D)/tree/target/debug/rkube $(@D) && rm -r $(@D)/tree

UPSTREAM_DIR ?= target/upstream

## Send the same seeded writes to rkube and kube-apiserver and compare the responses. See CONTRIBUTING.md
test-upstream: OPTIMIZED := $(foreach crate,api cel apiserver upstream,--config profile.dev.package.rkube-$(crate).opt-level=2)
test-upstream: $(UPSTREAM_DIR)/bin/kube-apiserver
	cargo test $(OPTIMIZED) -p rkube-upstream --no-run
	UPSTREAM_DIR=$(abspath $(UPSTREAM_DIR)) MANIFESTS=$(abspath $(MANIFESTS)) \
		unshare --net --pid --fork --kill-child sh -c \
		'ip link set lo up && TMPDIR=/dev/shm cargo test $(OPTIMIZED) -p rkube-upstream -- --ignored --nocapture'

$(UPSTREAM_DIR)/bin/kube-apiserver:
	@command -v micromamba >/dev/null || { echo "Install micromamba, or put kube-apiserver 1.34 and etcd into $(@D)." >&2; exit 1; }
	micromamba create --yes --prefix $(abspath $(UPSTREAM_DIR)) --override-channels --channel conda-forge kubernetes-server=1.34 etcd

BUILDAH_DIR ?= target/buildah

## Confirm with buildah the files and the configuration that the tests of `rkubectl build` expect
test-buildah: packages images $(BUILDAH_DIR)/bin/buildah
	RKUBE_BUILDAH=$(abspath $(BUILDAH_DIR)) cargo test --test e2e -- --ignored builds::

$(BUILDAH_DIR)/bin/buildah:
	@command -v micromamba >/dev/null || { echo "Install micromamba, which installs buildah from conda-forge." >&2; exit 1; }
	micromamba create --yes --prefix $(abspath $(BUILDAH_DIR)) --override-channels --channel conda-forge buildah=1.43 netavark

## Unpack Docker Engine from Debian's packages into target/docker
docker-engine:
	tests/docker/fetch.sh target/docker

## Confirm with Docker Engine the flags of `docker run`, the model of Compose, and what the tests of files and streams expect
test-docker: export RKUBE_DOCKER := $(abspath target/docker)
test-docker: packages images docker-engine
	RKUBE_RUN_LINES=$(abspath $(RUN_LINES)) cargo test -p rkube-compose-cli --lib -- --ignored --nocapture docker::tests::oracle
	RKUBE_STREAM_CASES=$(or $(CASES),60) RKUBE_STREAM_SEED=$(or $(SEED),1) cargo test --test e2e -- docker_files::
	RKUBE_SOAK_STEPS=$(or $(STEPS),300) RKUBE_SOAK_SEED=$(or $(SEED),1) cargo test --test e2e -- --ignored random_compose::

USERNS_DIR ?= target/userns

## Test pods with `hostUsers: false`, with containerd 2 from Debian and runc from conda-forge
test-userns: packages images $(USERNS_DIR)/bin/containerd
	PATH="$(abspath $(USERNS_DIR))/bin:$$PATH" cargo test --test e2e -- --include-ignored user_namespaces::

## Replace a running node's containerd by the later one of `make test-userns`
test-containerd-upgrade: packages images $(USERNS_DIR)/bin/containerd
	RKUBE_NEW_CONTAINERD=$(abspath $(USERNS_DIR))/bin cargo test --test e2e -- --ignored containerd_is_upgraded

$(USERNS_DIR)/bin/containerd:
	@command -v micromamba >/dev/null || { echo "Install micromamba, which installs runc from conda-forge." >&2; exit 1; }
	micromamba create --yes --prefix $(abspath $(USERNS_DIR)) --override-channels --channel conda-forge runc=1.4
	tests/debian-packages.sh $(USERNS_DIR)/debs forky containerd
	dpkg-deb --fsys-tarfile $(USERNS_DIR)/debs/containerd.deb | tar -x -C $(USERNS_DIR) --strip-components=2 ./usr/bin

## Run upstream's e2e suite against `rkube up`. E2E is the path of its binary. See CONTRIBUTING.md
conformance: NEEDED += jq:jq
conformance: packages $(if $(RKUBE),,build)
	tests/upstream/e2e.sh $(or $(RKUBE),target/release/rkube) target/conformance

# `rclone serve s3` and a current restic, which Debian lacks.
S3_TOOLS := target/s3/bin/rclone
e2e-tools test-vms: $(S3_TOOLS)
$(S3_TOOLS):
	micromamba create -qy -p $(CURDIR)/target/s3 -c conda-forge 'rclone>=1.65' 'restic>=0.18' \
		|| { echo 'install micromamba, or put rclone 1.65 or later into $(@D)' >&2; exit 1; }

# Debian's package of sshd would start a server on this machine.
e2e-tools: target/openssh/bin/sshd
target/openssh/bin/sshd:
	micromamba create -qy -p $(CURDIR)/target/openssh -c conda-forge openssh \
		|| { echo 'install micromamba, or put ssh, ssh-keygen and sshd into $(@D)' >&2; exit 1; }

# The proxies that Compose projects bring.
e2e-tools: target/proxies/bin/traefik
target/proxies/bin/traefik:
	micromamba create -qy -p $(CURDIR)/target/proxies -c conda-forge traefik=3 caddy=2 \
		|| { echo 'install micromamba, or put static builds of traefik 3 and caddy 2 into $(@D)' >&2; exit 1; }

# BIND is only unpacked, because its package would start a server too. The package of dig brings its dependencies.
e2e-tools: target/bind/usr/sbin/named
target/bind/usr/sbin/named: | test-packages clients
	mkdir -p target/bind && cd target/bind && apt-get download -qq -o APT::Sandbox::User=root bind9 bind9-libs
	for deb in target/bind/*.deb; do dpkg-deb -x $$deb target/bind && rm $$deb || exit; done

## Test backups of the cluster's objects to a bucket of `rclone serve s3`
test-s3: $(S3_TOOLS)
	PATH=$(CURDIR)/$(<D):$$PATH cargo test --test scenario -- --ignored backup

## Reintroduce historical bugs one at a time and check that the simulator detects them. See tests/mutants
mutants:
	tests/mutants/run

## Run mutation testing on the store. Takes a day; SHARD=k/n runs one shard
SHARD ?= 0/1
cargo-mutants:
	command -v cargo-mutants > /dev/null || cargo install --locked cargo-mutants
	cargo mutants --package rkube-store --shard $(SHARD) --output target

## Run each fuzz target for SECONDS (default 60). TARGET selects one
# The stable compiler is sufficient: the workspace has no unsafe code, so no sanitizer is used.
FUZZ_TARGETS := $(notdir $(wildcard fuzz/seeds/*))
fuzz:
	command -v cargo-fuzz > /dev/null || cargo install --locked cargo-fuzz
	for target in $(or $(TARGET),$(FUZZ_TARGETS)); do mkdir -p fuzz/corpus/$$target; \
		RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none $$target \
			fuzz/corpus/$$target fuzz/seeds/$$target -- \
			-max_total_time=$(or $(SECONDS),60) -timeout=10 -rss_limit_mb=2048 || exit 1; done

## Run the benchmarks. Each result is shown with a lower bound or a comparable system measured in the same run
bench: NEEDED += $(BENCH_NEEDED)
bench: packages build images docker-engine
	cargo bench --bench figures

clean:
	cargo clean
