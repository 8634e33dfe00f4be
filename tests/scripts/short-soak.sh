# The short parts of the soak. `./x test short-soak` runs one of them, so that these tests run between releases.

# The first parts divide the tier `variants` between them, without long forms and without the tests that compile.
variant_slices=16
short_orms=(kysely prisma django sqlalchemy-drivers)
short_parts=$((variant_slices + ${#short_orms[@]}))

# run_variant_slice NUMBER
run_variant_slice() {
  nextest short-soak "${test_programs[@]}" --partition "hash:$1/$variant_slices" \
    -E "($variant_tests - $compiling_tests)"
}

# run_short_part NUMBER
run_short_part() {
  log "Repeat it with: ./x soak --short $1"
  if [ "$1" -le "$variant_slices" ]; then
    run_variant_slice "$1"
  else
    tests/orms/run "$sprag" "${short_orms[$1 - variant_slices - 1]}"
  fi
}

test_short_soak() {
  local commit part
  commit=$(git rev-parse HEAD)
  part=$((16#${commit:0:8} % short_parts + 1))
  log "Commit ${commit:0:8} runs short part $part of $short_parts of the soak"
  run_short_part "$part"
}

run_short_soak() {
  [[ $* =~ ^[1-9][0-9]{0,2}$ && $1 -le $short_parts ]] || die "soak: --short takes a number from 1 to $short_parts"
  with_huge_pages prepare short-soak
  keep_temporary_files_in_memory
  step "Soak: short part $1" run_short_part "$1"
}
