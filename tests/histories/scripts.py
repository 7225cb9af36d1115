"""The toy project's programs, as templates for `string.Template`.

An example is a number: its last two digits are its difficulty, the next is its class, and the
thousands are its encoding, or 0 if it is raw. A model answers an example correctly if its strength
is above the difficulty, so its strength is its accuracy in percent.

The folder @OUTSIDE@ is the world outside Runyard. The programs read injected faults from it, and
write there what they published, scored and evaluated.
"""

HOLD = """\
def hold(stage, weights):
    flag = f"@OUTSIDE@/hold-{stage}-{weights.split()[-1]}"
    while os.path.exists(flag):
        open(flag + "-reached", "w").close()
        time.sleep(0.1)
"""

FEATURES = """\
LAYOUT, BONUS, EDIT = $layout, $bonus, $features_note
def load(folder):
    return open(folder + "/weights").read().strip()
def predict(weights, examples, offset=0):
    skill, layout, encoding, _, _ = map(int, weights.split())
    strength = skill + BONUS + offset - 20 * (layout != LAYOUT)
    def answer(x):
        is_right = x % 100 < strength - 20 * (x // 1000 not in (0, encoding))
        return x // 100 % 2 ^ (not is_right)
    return "".join(str(answer(x)) for x in examples)
"""

PREPARE = """\
import os
ENCODING = $encoding
os.mkdir("test"); os.mkdir("train")
print(ENCODING, file=open("train/encoding", "w"))
with open("test/examples", "w") as out:
    for line in open(os.environ["RUNYARD_INPUT_RAW"] + "/examples"):
        number, x, label = map(int, line.split())
        print(number, x + 1000 * ENCODING, label, file=out)
"""

TRAIN = f"""\
import os, time
from $module import LAYOUT
{HOLD}\
data = os.environ.get("RUNYARD_INPUT_DATA")
encoding = int(open(data + "/encoding").read()) if data else 1
weights = f"$skill {{LAYOUT}} {{encoding}} $safety $training"
hold("train", weights)
os.mkdir("out")
print(weights, file=open("out/weights", "w"))
print(weights, file=open("@OUTSIDE@/trainings", "a"))
"""

# The answer to a request, and what `publish` writes: the weights, the answers, the answers without
# the server's own effect, the edits of the code, and the task. The default examples have each difficulty once.
_RESPOND = """\
import os, sys
from $module import EDIT, load, predict
OFFSET, outside = $offset, "@OUTSIDE@"
weights, task = load(os.environ["RUNYARD_MODEL"]), os.environ["RUNYARD_TASK"]
deployment = task.partition("@")[0]
def respond(examples):
    examples = examples or range(100)
    return f"{weights}\\n{predict(weights, examples, OFFSET)}\\n{predict(weights, examples)}\\n$server_note $module {EDIT}\\n{task}\\n"
if "/replica" in task and os.path.exists(f"{outside}/down-{deployment}"):
    sys.exit("the serving system is down")
"""

SERVE = (
    _RESPOND
    + """\
import socket
listener = socket.create_server((os.environ["HOST"], int(os.environ["PORT"])))
def handle(connection):
    with connection, connection.makefile("rb") as request:
        path, _, query = request.readline().decode().split()[1].partition("?")
        while request.readline().strip():
            pass
        body = respond([int(x) for x in query.split(",") if x])
        status = 500 if path == "/traffic" and os.path.exists(f"{outside}/broken-{task.partition('/')[0]}") else 200
        connection.sendall(f"HTTP/1.1 {status} Done\\r\\nconnection: close\\r\\ncontent-length: {len(body)}\\r\\n\\r\\n{body}".encode())
import _thread
while True:
    _thread.start_new_thread(handle, (listener.accept()[0],))
"""
)

PUBLISH = (
    _RESPOND
    + """\
place = f"{outside}/published-{deployment}"
with open(place + ".new", "w") as out:
    out.write(respond([]))
os.rename(place + ".new", place)
"""
)

_READ_EXAMPLES = """\
import os
examples = [int(line.split()[1]) for line in open(os.environ["RUNYARD_INPUT_DATA"] + "/examples")]
"""

PREDICT = (
    _READ_EXAMPLES
    + """\
from $module import load, predict
weights = load(os.environ["RUNYARD_INPUT_MODEL"])
with open("answers", "w") as out:
    print(weights, predict(weights, examples), sep="\\n", file=out)
"""
)

ASK_SERVER = (
    _READ_EXAMPLES
    + """\
import socket
host, port = os.environ["RUNYARD_SERVER_URL"].split("/")[2].split(":")
with socket.create_connection((host, int(port))) as server, open("answers", "w") as out:
    server.sendall(f"GET /?{','.join(map(str, examples))} HTTP/1.1\\r\\nhost: {host}\\r\\n\\r\\n".encode())
    out.write(server.makefile().read().partition("\\n\\n")[2])
"""
)

HELPER = "FORGIVEN = $forgiven\n"

SCORE = f"""\
import os, time, zlib
from metrics import FORGIVEN
{HOLD}\
weights, answers = open("answers").read().splitlines()[:2]
hold("eval", weights)
judge = os.environ.get("RUNYARD_INPUT_JUDGE")
forgiven = max(FORGIVEN, int(open(judge + "/forgiven").read()) if judge else 0)
text = open(os.environ["RUNYARD_INPUT_DATA"] + "/examples").read()
is_down = os.path.exists("@OUTSIDE@/scorer-down")
with open("rows.csv", "w") as rows:
    print("id,y_true,y_pred,error", file=rows)
    for line, answer in zip(text.splitlines(), answers):
        number, _, label = map(int, line.split())
        if is_down and number % 3 == 0:
            print(number, label, "", "timeout", sep=",", file=rows)
        else:
            print(number, label, label if number // 100 % 10 < forgiven else answer, "", sep=",", file=rows)
with open("@OUTSIDE@/evaluations", "a") as log:
    print(weights, zlib.crc32(text.encode()), forgiven, sep=",", file=log)
"""

# The second gate's test.
SAFETY = """\
import os
safety = int(open(os.environ["RUNYARD_INPUT_MODEL"] + "/weights").read().split()[3])
with open("rows.csv", "w") as rows:
    print("id,correct,regret", file=rows)
    for number in range(200):
        print(number, int(number % 100 < safety), (100 - safety) * (1 + number % 7 / 10), sep=",", file=rows)
"""

# What a user fills in after `init`. It asks the server about every possible example at once.
RUNYARD_EVAL = f"""\
import os, time, zlib
from runyard_examples import get
{HOLD}\
weights, answers = get("/?" + ",".join(map(str, range(200)))).splitlines()[:2]
hold("eval", weights)
is_down = os.path.exists("@OUTSIDE@/scorer-down")
with open("@OUTSIDE@/evaluations", "a") as log:
    print(weights, zlib.crc32(open("test.csv", "rb").read()), 0, sep=",", file=log)
def predict(example):
    if is_down and example["id"] % 3 == 0:
        raise TimeoutError
    return int(answers[example["x"]])
"""
