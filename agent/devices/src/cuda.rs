//! Minimal bindings to NVIDIA's CUDA driver API for the GPU self-test, loaded at run time.
//!
//! Resources are never freed, because the process exits when its test ends.
#![expect(unsafe_code, reason = "a C library has no safe interface")]

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::path::Path;

use libloading::Library;

/// Threads per block.
const THREADS_PER_BLOCK: c_uint = 256;

/// PTX source with one entry point, `sums`. Each thread writes one word to the output buffer; see
/// [`crate::self_test`].
const KERNEL_PTX: &CStr = c"
.version 6.0
.target sm_50
.address_size 64
.visible .entry sums(.param .u64 into, .param .u32 rounds)
{
    .reg .pred %p<2>;
    .reg .b32 %r<10>;
    .reg .f32 %f<3>;
    .reg .b64 %rd<4>;
    ld.param.u64 %rd1, [into];
    ld.param.u32 %r1, [rounds];
    cvta.to.global.u64 %rd1, %rd1;
    mov.u32 %r2, %ctaid.x;
    mov.u32 %r3, %ntid.x;
    mov.u32 %r4, %tid.x;
    mad.lo.u32 %r5, %r2, %r3, %r4;
    and.b32 %r6, %r5, 1023;
    cvt.rn.f32.u32 %f1, %r6;
    mov.u32 %r7, 0;
again:
    mul.lo.u32 %r6, %r6, 1664525;
    add.u32 %r6, %r6, 1013904223;
    shr.u32 %r8, %r6, 9;
    or.b32 %r8, %r8, 1065353216;
    mov.b32 %f2, %r8;
    fma.rn.f32 %f1, %f1, 0f3F000000, %f2;
    add.u32 %r7, %r7, 1;
    setp.lt.u32 %p1, %r7, %r1;
    @%p1 bra again;
    mov.b32 %r9, %f1;
    xor.b32 %r9, %r9, %r6;
    mul.wide.u32 %rd2, %r5, 4;
    add.u64 %rd3, %rd1, %rd2;
    st.global.u32 [%rd3], %r9;
    ret;
}
";

macro_rules! functions {
    ($($name:ident = $symbol:literal: fn($($argument:ty),*);)*) => {
        /// The library functions in use.
        #[derive(Debug)]
        struct CudaFunctions { $($name: unsafe extern "C" fn($($argument),*) -> c_int,)* }

        impl CudaFunctions {
            fn load(library: &'static Library) -> Result<Self, libloading::Error> {
                $(
                    // SAFETY: the signature matches the declaration of this function in `cuda.h`,
                    // and the library stays loaded.
                    let $name = unsafe { library.get(concat!($symbol, "\0").as_bytes()) };
                    let $name = $name.map(|symbol| *symbol)?;
                )*
                Ok(Self { $($name,)* })
            }
        }
    };
}

functions! {
    init = "cuInit": fn(c_uint);
    device = "cuDeviceGet": fn(*mut c_int, c_int);
    context = "cuDevicePrimaryCtxRetain": fn(*mut *mut c_void, c_int);
    set_current_context = "cuCtxSetCurrent": fn(*mut c_void);
    allocate = "cuMemAlloc_v2": fn(*mut u64, usize);
    allocate_host = "cuMemAllocHost_v2": fn(*mut *mut c_void, usize);
    upload = "cuMemcpyHtoD_v2": fn(u64, *const c_void, usize);
    download = "cuMemcpyDtoH_v2": fn(*mut c_void, u64, usize);
    load = "cuModuleLoadData": fn(*mut *mut c_void, *const c_void);
    entry = "cuModuleGetFunction": fn(*mut *mut c_void, *mut c_void, *const c_char);
    launch = "cuLaunchKernel": fn(*mut c_void, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, *mut c_void, *mut *mut c_void, *mut *mut c_void);
    wait = "cuCtxSynchronize": fn();
    error_name = "cuGetErrorName": fn(c_int, *mut *const c_char);
}

/// A CUDA call failed, because the driver rejected it or the device has a fault.
#[derive(Debug, thiserror::Error)]
#[error("{operation}: {name} ({code})")]
pub(crate) struct CudaError {
    operation: &'static str,
    /// The error code, as defined in `cuda.h`.
    pub(crate) code: i32,
    name: String,
}

/// The loaded CUDA library, operating on the first visible device.
#[derive(Debug)]
pub(crate) struct Cuda {
    functions: CudaFunctions,
}

/// An allocation in device memory.
#[derive(Debug)]
pub(crate) struct DeviceBuffer {
    address: u64,
    bytes: usize,
}

/// The loaded self-test kernel, ready to launch.
#[derive(Debug)]
pub(crate) struct SelfTestKernel {
    entry: *mut c_void,
}

impl Cuda {
    /// Loads the CUDA library.
    ///
    /// # Errors
    /// Fails if the library is missing or is not the CUDA driver.
    pub(crate) fn open(library: Option<&Path>) -> Result<Self, libloading::Error> {
        let path = library.unwrap_or(Path::new("libcuda.so.1"));
        // SAFETY: the driver library may be loaded from any thread at any time.
        let library = Box::leak(Box::new(unsafe { Library::new(path) }?));
        Ok(Self { functions: CudaFunctions::load(library)? })
    }

    /// Initializes the driver.
    pub(crate) fn init(&self) -> Result<(), CudaError> {
        // SAFETY: 0 is the only valid value for the flags.
        self.check_status("failed to initialize CUDA", unsafe { (self.functions.init)(0) })
    }

    /// Makes the primary context of the first visible device current.
    pub(crate) fn activate_context(&self) -> Result<(), CudaError> {
        let (mut device, mut context) = (0, std::ptr::null_mut());
        // SAFETY: the call writes one integer through a valid pointer.
        let status = unsafe { (self.functions.device)(&mut device, 0) };
        self.check_status("failed to get the device", status)?;

        // SAFETY: the call writes one context handle through a valid pointer, and `device` came
        // from the driver.
        let status = unsafe { (self.functions.context)(&mut context, device) };
        self.check_status("failed to create a CUDA context", status)?;

        // SAFETY: the context was just retained and is never released.
        self.check_status("failed to activate the CUDA context", unsafe {
            (self.functions.set_current_context)(context)
        })
    }

    /// Allocates device memory. `bytes` must be a multiple of 1 KiB.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<DeviceBuffer, CudaError> {
        let mut address = 0;
        // SAFETY: the call writes one address through a valid pointer.
        let status = unsafe { (self.functions.allocate)(&mut address, bytes) };
        self.check_status("failed to allocate device memory", status)?;
        Ok(DeviceBuffer { address, bytes })
    }

    /// Allocates zeroed, pinned host memory that the device can access directly.
    pub(crate) fn allocate_host(&self, bytes: usize) -> Result<&'static mut [u8], CudaError> {
        let mut address = std::ptr::null_mut();
        // SAFETY: the call writes one address through a valid pointer.
        let status = unsafe { (self.functions.allocate_host)(&mut address, bytes) };
        self.check_status("failed to allocate host memory", status)?;

        let address = address.cast::<u8>();
        // SAFETY: the driver allocated `bytes` bytes for our exclusive use. They are initialized
        // before being read and are never freed.
        Ok(unsafe {
            address.write_bytes(0, bytes);
            std::slice::from_raw_parts_mut(address, bytes)
        })
    }

    /// Copies to the device and waits for the copy to finish.
    pub(crate) fn upload(&self, source: &[u8], target: &DeviceBuffer) -> Result<(), CudaError> {
        let bytes = source.len().min(target.bytes);
        // SAFETY: both buffers hold at least `bytes` bytes.
        let status =
            unsafe { (self.functions.upload)(target.address, source.as_ptr().cast(), bytes) };
        self.check_status("failed to copy to the device", status)?;
        self.wait("failed to copy to the device")
    }

    /// Copies from the device.
    pub(crate) fn download(
        &self,
        source: &DeviceBuffer,
        target: &mut [u8],
    ) -> Result<(), CudaError> {
        let bytes = target.len().min(source.bytes);
        // SAFETY: both buffers hold at least `bytes` bytes, and the call returns only after the
        // copy has finished.
        let status =
            unsafe { (self.functions.download)(target.as_mut_ptr().cast(), source.address, bytes) };
        self.check_status("failed to copy from the device", status)
    }

    /// Loads the self-test kernel.
    pub(crate) fn load_kernel(&self) -> Result<SelfTestKernel, CudaError> {
        let (mut module, mut entry) = (std::ptr::null_mut(), std::ptr::null_mut());
        // SAFETY: `KERNEL_PTX` is NUL-terminated, and the module handle is written through a valid
        // pointer.
        let status = unsafe { (self.functions.load)(&mut module, KERNEL_PTX.as_ptr().cast()) };
        self.check_status("failed to load the test kernel", status)?;

        // SAFETY: the module was just loaded and is never unloaded, and the name is NUL-terminated.
        let status = unsafe { (self.functions.entry)(&mut entry, module, c"sums".as_ptr()) };
        self.check_status("failed to load the test kernel", status)?;
        Ok(SelfTestKernel { entry })
    }

    /// Launches the kernel to fill `output`, and waits for it to finish.
    pub(crate) fn run_kernel(
        &self,
        kernel: &SelfTestKernel,
        output: &DeviceBuffer,
        rounds: u32,
    ) -> Result<(), CudaError> {
        let blocks =
            c_uint::try_from(output.bytes / 4 / THREADS_PER_BLOCK as usize).unwrap_or(c_uint::MAX);
        let (mut address, mut rounds) = (output.address, rounds);
        let mut arguments = [(&raw mut address).cast(), (&raw mut rounds).cast::<c_void>()];

        // SAFETY: the two arguments match the kernel's parameter types and are read before the call
        // returns. Each thread writes one word, and the buffer has space for all of them.
        let status = unsafe {
            (self.functions.launch)(
                kernel.entry,
                blocks,
                1, // grid height
                1, // grid depth
                THREADS_PER_BLOCK,
                1,                    // block height
                1,                    // block depth
                0,                    // bytes of shared memory
                std::ptr::null_mut(), // the default stream
                arguments.as_mut_ptr(),
                std::ptr::null_mut(), // no extra options
            )
        };
        self.check_status("computing", status)?;
        self.wait("computing")
    }

    fn wait(&self, operation: &'static str) -> Result<(), CudaError> {
        // SAFETY: the call takes no arguments.
        self.check_status(operation, unsafe { (self.functions.wait)() })
    }

    fn check_status(&self, operation: &'static str, code: c_int) -> Result<(), CudaError> {
        if code == 0 {
            return Ok(());
        }

        let mut name = std::ptr::null();
        // SAFETY: the call writes either null or the address of a static NUL-terminated string
        // through a valid pointer.
        let name = unsafe {
            (self.functions.error_name)(code, &mut name);
            (!name.is_null()).then(|| CStr::from_ptr(name))
        };
        let name = name.map_or("unknown error".into(), CStr::to_string_lossy).into_owned();
        Err(CudaError { operation, code, name })
    }
}
