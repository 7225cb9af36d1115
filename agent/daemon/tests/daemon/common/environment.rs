//! Sets the variables for all agents of these tests, some of which run in this process.

#![expect(unsafe_code, reason = "variables can be set only before the test runner starts threads")]

#[unsafe(link_section = ".init_array")]
#[used]
static SET_VARIABLES: extern "C" fn() = set_variables;

extern "C" fn set_variables() {
    // SAFETY: there is only one thread before `main`.
    unsafe {
        std::env::set_var("RUNYARD_CONTAINER_ENGINE", "none");
        std::env::set_var("PATH", runyard_testkit::path_with_python());
    }
}
