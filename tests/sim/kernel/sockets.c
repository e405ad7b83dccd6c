// Turns IPv4 sockets into unix sockets, which have no timers and deliver at once. Their abstract names are addresses as
// text. Every connection goes to the switch in network.rs, under the name SOURCE>DESTINATION.

#include "kernel.h"
#include <arpa/inet.h>
#include <stddef.h>
#include <sys/socket.h>
#include <sys/un.h>

// With the smallest send buffer, a socket is not writable while this many bytes are unread. That looks like a
// connection in progress, until the switch reads them or closes it.
#define SYN_BYTES 2048
#define SEND_BUFFER_BYTES 65536

struct name {
    struct sockaddr_un address;
    socklen_t length;
};
#define UNNAMED {.length = sizeof(struct sockaddr_un)}
#define ADDRESS(name) ((struct sockaddr *)&(name).address)
#define TEXT(name) ((name).address.sun_path + 1)
#define NAMED(...) ({ \
    struct name made = {{AF_UNIX, ""}, offsetof(struct sockaddr_un, sun_path) + 1}; \
    made.length += sprintf(TEXT(made), __VA_ARGS__); \
    made; \
})

static int free_port(void) { return 10000 + kernel->ports++ % 50000; }

static struct name name_of(const struct sockaddr_in *address) {
    int port = ntohs(address->sin_port) ?: free_port();
    return address->sin_addr.s_addr ? NAMED("%s:%d", inet_ntoa(address->sin_addr), port) : NAMED("127.0.1.%d:%d", host, port);
}

static int is_simulated(int socket) {
    struct name own = UNNAMED;
    return REAL(getsockname)(socket, ADDRESS(own), &own.length) == 0 && strncmp(TEXT(own), "127.", 4) == 0;
}

// Returns `result`, and the name as the address that the owner of the socket expects.
static ssize_t with_address(ssize_t result, int socket, struct name *name, __SOCKADDR_ARG to, socklen_t *length) {
    char ip[16];
    unsigned port;
    if (result < 0 || !to.__sockaddr__) return result;
    if (is_simulated(socket) && sscanf(TEXT(*name), "%15[0-9.]:%u", ip, &port) == 2) {
        *to.__sockaddr_in__ = (struct sockaddr_in){AF_INET, htons(port), {inet_addr(ip)}, {0}};
        *length = sizeof(struct sockaddr_in);
    } else {
        memcpy(to.__sockaddr__, &name->address, *length < name->length ? *length : name->length);
        *length = name->length;
    }
    return result;
}

int socket(int family, int type, int protocol) {
    return family == AF_INET || family == AF_UNIX ? REAL(socket)(AF_UNIX, type, 0) : failure(EAFNOSUPPORT);
}

int bind(int socket, __CONST_SOCKADDR_ARG to, socklen_t length) {
    if (to.__sockaddr__->sa_family != AF_INET) return REAL(bind)(socket, to, length);
    struct name name = name_of(to.__sockaddr_in__);
    return REAL(bind)(socket, ADDRESS(name), name.length);
}

int connect(int socket, __CONST_SOCKADDR_ARG to, socklen_t length) {
    static const char syn[SYN_BYTES];
    if (to.__sockaddr__->sa_family != AF_INET) return REAL(connect)(socket, to, length);
    struct name peer = name_of(to.__sockaddr_in__), network = NAMED("switch");
    struct name own = NAMED("127.0.1.%d:%d>%.21s", host, free_port(), TEXT(peer));
    setsockopt(socket, SOL_SOCKET, SO_SNDBUF, &(int){0}, sizeof(int));
    if (REAL(bind)(socket, ADDRESS(own), own.length) || REAL(connect)(socket, ADDRESS(network), network.length)) return -1;
    send(socket, syn, sizeof syn, 0);
    return failure(EINPROGRESS);
}

// Programs ask for SO_ERROR when a connection is no longer in progress.
int getsockopt(int socket, int level, int option, void *value, socklen_t *length) {
    int result = REAL(getsockopt)(socket, level, option, value, length);
    if (result || level != SOL_SOCKET || option != SO_ERROR) return result;
    if (*(int *)value) *(int *)value = ECONNREFUSED;
    return setsockopt(socket, SOL_SOCKET, SO_SNDBUF, &(int){SEND_BUFFER_BYTES}, sizeof(int));
}

int setsockopt(int socket, int level, int option, const void *value, socklen_t length) {
    return level == SOL_SOCKET ? REAL(setsockopt)(socket, level, option, value, length) : 0;
}

int accept4(int socket, __SOCKADDR_ARG from, socklen_t *length, int flags) {
    struct name name = UNNAMED;
    return with_address(REAL(accept4)(socket, ADDRESS(name), &name.length, flags), socket, &name, from, length);
}

int getsockname(int socket, __SOCKADDR_ARG own, socklen_t *length) {
    struct name name = UNNAMED;
    return with_address(REAL(getsockname)(socket, ADDRESS(name), &name.length), socket, &name, own, length);
}

int getpeername(int socket, __SOCKADDR_ARG peer, socklen_t *length) {
    struct name own = UNNAMED, name = UNNAMED;
    int result = REAL(getsockname)(socket, ADDRESS(own), &own.length) ?: REAL(getpeername)(socket, ADDRESS(name), &name.length);
    const char *destination = strchr(TEXT(own), '>');
    if (destination) name = NAMED("%s", destination + 1);
    return with_address(result, socket, &name, peer, length);
}

// Datagrams bypass the switch: only the nameserver gets any, and it has its own faults.
ssize_t sendto(int socket, const void *bytes, size_t size, int flags, __CONST_SOCKADDR_ARG to, socklen_t length) {
    if (!to.__sockaddr__ || to.__sockaddr__->sa_family != AF_INET) return REAL(sendto)(socket, bytes, size, flags, to, length);
    struct name name = name_of(to.__sockaddr_in__);
    REAL(sendto)(socket, bytes, size, flags, ADDRESS(name), name.length);
    return size;
}

ssize_t recvfrom(int socket, void *bytes, size_t size, int flags, __SOCKADDR_ARG from, socklen_t *length) {
    struct name name = UNNAMED;
    return with_address(REAL(recvfrom)(socket, bytes, size, flags, ADDRESS(name), &name.length), socket, &name, from, length);
}
