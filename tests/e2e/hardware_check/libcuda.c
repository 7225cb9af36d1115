/* The calls of CUDA's driver API that the stages of examples/hardware-check make, on the host's memory.
 * The devices are those of CUDA_VISIBLE_DEVICES, as UUIDs or as positions in FAKE_GPUS, or else all of those. */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { SUCCESS = 0, OUT_OF_MEMORY = 2, NO_DEVICE = 100, INVALID_DEVICE = 101 };

/* Returns the item at `index` of a variable's comma-separated list, or NULL. */
static const char *item(const char *variable, int index) {
  const char *at = getenv(variable);
  while (at && index-- > 0)
    if ((at = strchr(at, ','))) at++;
  return at && *at ? at : NULL;
}

static const char *device(int index) {
  const char *shown = item(getenv("CUDA_VISIBLE_DEVICES") ? "CUDA_VISIBLE_DEVICES" : "FAKE_GPUS", index);
  return shown && *shown != 'G' ? item("FAKE_GPUS", atoi(shown)) : shown;
}

int cuInit(unsigned flags) { return device(0) ? SUCCESS : NO_DEVICE; }
int cuGetErrorName(int code, const char **name) { *name = "CUDA_ERROR"; return SUCCESS; }
int cuDeviceGetCount(int *count) { for (*count = 0; device(*count); ++*count) {} return SUCCESS; }
int cuDeviceGet(int *handle, int index) { *handle = index; return device(index) ? SUCCESS : INVALID_DEVICE; }

int cuDeviceGetUuid(unsigned char *uuid, int handle) {
  const char *at = device(handle) + strlen("GPU");
  for (int byte = 0; byte < 16; byte++, at += 2) {
    at += *at == '-';
    sscanf(at, "%2hhx", &uuid[byte]);
  }
  return SUCCESS;
}

int cuDevicePrimaryCtxRetain(void **context, int handle) { *context = malloc(1); return SUCCESS; }
int cuCtxSetCurrent(void *context) { return SUCCESS; }
int cuCtxSynchronize(void) { usleep(1000); return SUCCESS; }
int cuMemAlloc_v2(uint64_t *address, size_t size) { return (*address = (uint64_t)malloc(size)) ? SUCCESS : OUT_OF_MEMORY; }
int cuMemcpyHtoD_v2(uint64_t to, const void *from, size_t size) { memcpy((void *)to, from, size); return SUCCESS; }
int cuMemcpyDtoH_v2(void *to, uint64_t from, size_t size) { memcpy(to, (void *)from, size); return SUCCESS; }
int cuMemsetD32_v2(uint64_t to, unsigned value, size_t count) { return SUCCESS; }
