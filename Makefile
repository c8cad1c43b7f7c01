# Builds the program under the names of the former projects, and runs the chain; everything else is `cargo` and `cargo xtask`.
#
#   make build           bin/accumen, accucli, accustress and caxton from a build for development, and the folders logs and backup
#   make build-release   the same, optimized
#   make run-sequencer   runs the sequencer with CONFIG (config/local.yaml) until Ctrl-C

CARGO ?= cargo
CONFIG ?= config/local.yaml
NAMES := accumen accucli accustress caxton

.PHONY: build build-release run-sequencer clean

build:
	$(CARGO) build --locked --package bowline-cli
	$(call install,debug)

build-release:
	$(CARGO) build --locked --release --package bowline-cli
	$(call install,release)

run-sequencer: build
	exec ./bin/accumen --role=sequencer --config=$(CONFIG)

clean:
	rm -rf bin

# A copy and no link, so that `cp bin/accumen bin/accumen.backup` keeps the version that is replaced. It takes the place of the
# former file at once: a running process keeps its own.
define install
	mkdir -p bin logs backup
	cp "$${CARGO_TARGET_DIR:-target}/$(1)/bowline" bin/accumen.new
	chmod 755 bin/accumen.new
	mv -f bin/accumen.new bin/accumen
	for name in $(filter-out accumen,$(NAMES)); do ln -sf accumen "bin/$$name"; done
endef
