"""Prints the platform tag of a wheel that holds a binary: python3 platform_tag.py PROGRAM

The tag comes from what the binary itself requires. A macOS binary that could not start is an error.
"""

import re
import struct
import subprocess
import sys
from pathlib import Path

ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
# The libraries that the manylinux tags promise, of those that a Rust program may need.
MANYLINUX_LIBRARY = re.compile(r"(lib(c|m|dl|rt|util|pthread|gcc_s)|ld-linux[\w-]*)\.so\.\d")
OLDEST_GLIBC_MINOR = 17

MACH_O_ARM64 = struct.pack("<II", 0xFEEDFACF, 0x0100000C)
MACH_O_HEADER_BYTES = 32
LC_LOAD_DYLIB, LC_CODE_SIGNATURE, LC_BUILD_VERSION = 0x0C, 0x1D, 0x32
PLATFORM_MACOS = 1


def linux_tag(program: Path, machine: str) -> str:
    command = ["readelf", "--wide", "--dynamic", "--version-info", str(program)]
    report = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    libraries = re.findall(r"\(NEEDED\).*\[(.+)\]", report)
    minors = [int(minor) for minor in re.findall(r"\bGLIBC_2\.(\d+)", report)]
    if "GLIBC_ABI_DT_RELR" in report:
        minors.append(36)

    if not minors or not all(MANYLINUX_LIBRARY.fullmatch(name) for name in libraries):
        return f"linux_{machine}"
    return f"manylinux_2_{max(OLDEST_GLIBC_MINOR, *minors)}_{machine}"


def macos_tag(program: Path, content: bytes) -> str:
    (command_count,) = struct.unpack_from("<I", content, 16)
    offset, oldest_major, is_signed = MACH_O_HEADER_BYTES, 0, False
    for _ in range(command_count):
        kind, size, first, second = struct.unpack_from("<4I", content, offset)
        if kind == LC_BUILD_VERSION and first == PLATFORM_MACOS:
            # A tag has no minor version, so a binary for 12.3 is promised only from 13.
            oldest_major = (second + 0xFFFF) >> 16
        elif kind == LC_CODE_SIGNATURE:
            is_signed = True
        elif kind == LC_LOAD_DYLIB:
            library = content[offset + first : offset + size].rstrip(b"\0").decode()
            if not library.startswith(("/usr/lib/", "/System/Library/")):
                sys.exit(f"{program} needs {library}, which is not part of macOS")
        offset += size

    if not oldest_major or not is_signed:
        sys.exit(f"{program} lacks a macOS version or a signature, so a Mac would not start it")
    return f"macosx_{oldest_major}_0_arm64"


def main() -> None:
    program = Path(sys.argv[1])
    content = program.read_bytes()
    machine = ELF_MACHINES.get(int.from_bytes(content[18:20], "little"))
    if content.startswith(b"\x7fELF") and machine:
        print(linux_tag(program, machine))
    elif content.startswith(MACH_O_ARM64):
        print(macos_tag(program, content))
    else:
        sys.exit(f"{program} is not a binary for Linux on x86-64 or Arm, or for macOS on Arm")


if __name__ == "__main__":
    main()
