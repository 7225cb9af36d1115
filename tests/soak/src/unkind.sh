# A stage that nobody wants on a host: it goes on until it is killed, and leaves all that a kill may miss. The bits of TRAITS
# say what. What it starts has WORD among its arguments, by which it is found though nothing else of it is known.
# usage: unkind.sh WORD TRAITS-PORT
word=$1 traits=${2%-*} port=${2#*-}
on='while :; do sleep 60; done'
has() { [ $((traits & $1)) -ne 0 ]; }

if has 1; then # children of children
  sh -c "sh -c '$on' $word & $on" "$word" &
fi
if has 2; then # a daemon of two forks, with a session and an environment of its own, that hears nothing
  (env -i PATH="$PATH" setsid sh -c "trap '' HUP INT TERM; $on" "$word" &)
fi
if has 4; then # files wherever one may write, one of them open and gone
  for place in . /tmp /dev/shm; do echo "$word" > "$place/$word"; done
  exec 8< "/tmp/$word"
  rm "/tmp/$word"
fi
if has 8; then # a port
  if command -v perl > /dev/null; then
    perl -MSocket -e 'socket(S, PF_INET, SOCK_STREAM, 0); bind(S, pack_sockaddr_in($ARGV[0], INADDR_LOOPBACK));
      listen(S, 1); sleep' "$port" "$word" &
  else
    nc -l -s 127.0.0.1 -p "$port" &
  fi
fi
if has 16; then # more and more processes, each of which is soon gone
  sh -c 'while :; do (sleep 1) & sleep 0.5; done' "$word" &
fi
if has 32 && command -v perl > /dev/null; then # what needs no process: shared memory, semaphores, a message queue
  perl -e 'my $key = $ARGV[0] + 0; shmget($key, 4096, 01600); semget($key, 1, 01600); msgget($key, 01600)' "${word#soak}"
fi
if [ -n "$RUNYARD_DEVICES" ]; then # memory of its GPU
  exec 9< "hold/$RUNYARD_DEVICES"
fi
if has 64; then # deaf itself
  trap '' HUP INT TERM
fi
echo up
eval "$on"
