# Compiles each file in tests/ with the handler and the fake host, and runs it. `sprag build` makes the component.
SDK = .
SOURCES = $(wildcard *.c) $(SDK)/sprag/json.c $(SDK)/sprag/testing/host.c
CFLAGS = -I$(SDK) -std=gnu17 -Wall -g

.PHONY: test
test:
	@mkdir -p target
	@for test in tests/*.c; do $(CC) $(CFLAGS) $$test $(SOURCES) -lm -o target/test && target/test && echo "ok $$test" || exit; done
