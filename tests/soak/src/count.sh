# An ordinary stage: it counts aloud to LAST, and with EVERY saves each so many steps and goes on from there.
# usage: count.sh LAST [EVERY]
last=$1 every=${2:-0} dir=$RUNYARD_CHECKPOINT_DIR step=0
for one in "$dir"/step-*/step; do
  if [ -e "$one" ] && [ "$(cat "$one")" -gt "$step" ]; then step=$(cat "$one"); fi
done
while [ "$step" -lt "$last" ]; do
  step=$((step + 1))
  echo "step $step"
  if [ "$every" -gt 0 ] && [ $((step % every)) = 0 ]; then
    mkdir "$dir/.new" && echo "$step" > "$dir/.new/step" && mv "$dir/.new" "$dir/step-$step"
  fi
  sleep 0.1
done
mkdir -p out
echo "$step" > out/steps
