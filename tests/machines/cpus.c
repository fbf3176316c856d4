/* A library for LD_PRELOAD that makes a process see CPUS processors. Compile it with -DCPUS=N. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sched.h>
#include <unistd.h>

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    (void)pid;
    CPU_ZERO_S(size, set);
    for (int cpu = 0; cpu < CPUS; cpu++) {
        CPU_SET_S(cpu, size, set);
    }
    return 0;
}

long sysconf(int name) {
    static long (*next)(int);
    if (name == _SC_NPROCESSORS_ONLN || name == _SC_NPROCESSORS_CONF) {
        return CPUS;
    }
    if (!next) {
        next = dlsym(RTLD_NEXT, "sysconf");
    }
    return next(name);
}
