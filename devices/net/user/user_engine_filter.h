// The system call filter of the engine's process (user_engine.h). Unlike the filters of other
// helpers, it refuses every call that it doesn't name.
//
// libslirp opens its sockets itself, and has no callbacks for that. So the filter turns these
// calls into a signal, whose handler does the work with sockets from the relay. The handler is no
// part of the confinement: a process that removes it only loses these calls.
#pragma once

// The address sanitizer needs more calls and memory.
#if defined(__SANITIZE_ADDRESS__)
#define USER_ENGINE_IS_SANITIZED 1
#elif defined(__has_feature)
#define USER_ENGINE_IS_SANITIZED __has_feature(address_sanitizer)
#else
#define USER_ENGINE_IS_SANITIZED 0
#endif

// Stands in for socket(), connect(), accept(), accept4(), getsockname() and shutdown(). Runs in the
// middle of that call of libslirp. Returns the call's result, or -errno.
typedef long user_engine_emulator(void *opaque, long number, const long arguments[3]);

// Enters the filter, and limits descriptors and memory. Returns 0 or -errno.
int user_engine_filter_enter(user_engine_emulator *emulate, void *opaque, unsigned descriptors);
// The real shutdown(), for the emulator. Returns 0 or -errno.
long user_engine_filter_shutdown(int fd, int how);
