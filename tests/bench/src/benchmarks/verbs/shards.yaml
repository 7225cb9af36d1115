version: 3
name: shards
stages:
  sum:
    inputs: { parts: "dataset://parts" }
    for-each: parts
    run: |
      mkdir out && cksum inputs/parts/*/rows | tee out/sum
      echo "{\"bytes\": ${#RUNYARD_MATRIX_SHARD}}" >> "$RUNYARD_METRICS"
    resources: { cpu: 8 } # four shards at a time
    outputs: { sums: out }
