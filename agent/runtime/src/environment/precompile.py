"""Compiles the modules below a directory in parallel, except those of pip and setuptools.

`compileall -j 0` would send every file to a worker process, even one that it then skips.
"""

import compileall
import functools
import os
import sys
from concurrent.futures import ProcessPoolExecutor

modules = []
for folder, subfolders, names in os.walk(sys.argv[1]):
    if os.path.basename(folder) == "site-packages":
        subfolders[:] = set(subfolders) - {"pip", "setuptools"}
    modules += [os.path.join(folder, name) for name in names if name.endswith(".py")]

compile_module = functools.partial(compileall.compile_file, quiet=1)
try:
    with ProcessPoolExecutor() as pool:
        list(pool.map(compile_module, modules, chunksize=8))
except (ImportError, NotImplementedError, OSError):
    # The host has no semaphores, or allows no further process.
    list(map(compile_module, modules))
