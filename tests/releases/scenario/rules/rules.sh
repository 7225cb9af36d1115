# Only the shell of a version 1 file goes on after a failed command.
case $- in
  *e*) rules=strict ;;
  *) rules=lenient ;;
esac
