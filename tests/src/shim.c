/* Gives a process the disk, the address and the resolver of a simulated machine. See shim.rs. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <limits.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))
#define POLL_MS 10
#define SETTING_BYTES 256

/* Reads a file of the control directory. Returns whether it exists. */
static int read_setting(const char *name, char value[SETTING_BYTES]) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("SHIM_DIRECTORY"), name);
    FILE *file = fopen(path, "re");
    if (!file) return 0;
    value[fread(value, 1, SETTING_BYTES - 1, file)] = 0;
    fclose(file);
    return 1;
}

/* Returns how many milliseconds a sync of this file takes at present. */
static long sync_delay(int fd) {
    char setting[SETTING_BYTES], link[64], path[PATH_MAX] = {0}, *part;
    if (!read_setting("sync", setting)) return 0;
    long delay = strtol(setting, &part, 10);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part) ? delay : 0;
}

/* Polls the setting, so that a hanging sync returns when the fault is lifted. */
static void wait_for_disk(int fd) {
    for (long waited = 0; waited < sync_delay(fd); waited += POLL_MS) usleep(POLL_MS * 1000);
}

int fsync(int fd) {
    wait_for_disk(fd);
    return REAL(fsync)(fd);
}

int fdatasync(int fd) {
    wait_for_disk(fd);
    return REAL(fdatasync)(fd);
}

int connect(int fd, const struct sockaddr *to, socklen_t length) {
    char address[SETTING_BYTES];
    struct sockaddr_in from = {.sin_family = AF_INET};
    if (to->sa_family == AF_INET && read_setting("address", address) && inet_aton(address, &from.sin_addr)) {
        /* This fails if the program has chosen an address itself. */
        (void)bind(fd, (struct sockaddr *)&from, sizeof from);
    }
    return REAL(connect)(fd, to, length);
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    char address[SETTING_BYTES];
    const char *domain = name ? strrchr(name, '.') : NULL;
    if (domain && strcmp(domain, ".test") == 0) {
        if (!read_setting(name, address)) return EAI_NONAME;
        name = address;
    }
    return REAL(getaddrinfo)(name, service, hints, result);
}
