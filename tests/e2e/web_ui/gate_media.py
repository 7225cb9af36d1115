"""An evaluation whose pictures are as wide, and whose sounds as long, as the model's number."""

import os
import struct
import wave
from pathlib import Path

number = int(Path(os.environ["RUNYARD_INPUT_MODEL"], "number").read_text())
Path("viz").mkdir()
Path("viz/page.png").write_text("<script>window.owned = 1</script>")
with wave.open("viz/speech.wav", "wb") as sound:
    sound.setparams((1, 1, 8000, 0, "NONE", ""))
    sound.writeframes(bytes(8000 * number))

gif = b"GIF89a" + struct.pack("<HH", number, 1) + bytes.fromhex("800000 000000ffffff 2c000000000100010000 0202440100 3b")
rows = ["id,jackknife_group,overlap,mask,speech,page,photo,guess"]
guess = "golden retriever" if number == 1 else "labrador retriever"
for i in range(40):
    Path(f"viz/{i}.gif").write_bytes(gif)
    rows.append(f"e{i},{i % 20},{1 - number * i / 200},viz/{i}.gif,speech.wav,viz/page.png,data/{i}.jpg,{guess}")
Path("rows.csv").write_text("\n".join(rows))

groups = [f"{group},{1 - number * (0.1 + group / 10000)}" for group in range(20)]
Path("groups.csv").write_text("\n".join(["without_group,mIoU", f"none,{1 - number * 0.101}", *groups]))
