/* link_delay MILLISECONDS DEVICE...: creates the TUN devices, and passes each IPv4 packet after the delay to the device whose
 * position in the list, from 1, is the last byte of its destination. Prints a line when ready, and exits when stdin closes. */
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

enum { DEVICES_MAX = 16, QUEUE = 16384, MTU = 1500, DESTINATION_BYTE = 19 };

/* All packets have the same delay, so a ring keeps them in order. A full ring drops packets. */
static struct { long due; ssize_t length; unsigned char bytes[MTU]; } queue[QUEUE];

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

int main(int argc, char **argv) {
    int devices = argc - 2;
    if (devices < 1 || devices > DEVICES_MAX) return 2;
    long delay = atol(argv[1]), head = 0, tail = 0;
    struct pollfd fds[DEVICES_MAX + 1] = {{.fd = STDIN_FILENO, .events = POLLIN}};
    for (int at = 1; at <= devices; at++) {
        struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
        strncpy(request.ifr_name, argv[at + 1], IFNAMSIZ - 1);
        fds[at] = (struct pollfd){.fd = open("/dev/net/tun", O_RDWR), .events = POLLIN};
        if (fds[at].fd < 0 || ioctl(fds[at].fd, TUNSETIFF, &request) < 0) return perror("tun"), 1;
    }
    puts("ready");
    fflush(stdout);
    for (;;) {
        long wait = head == tail ? 1000 : queue[head % QUEUE].due - now_ms();
        if (poll(fds, devices + 1, wait > 0 ? wait : 0) < 0 || fds[0].revents) return 0;
        for (int at = 1; at <= devices; at++) {
            if (!(fds[at].revents & POLLIN)) continue;
            queue[tail % QUEUE].length = read(fds[at].fd, queue[tail % QUEUE].bytes, MTU);
            queue[tail % QUEUE].due = now_ms() + delay;
            int is_ipv4 = queue[tail % QUEUE].length > DESTINATION_BYTE && queue[tail % QUEUE].bytes[0] >> 4 == 4;
            if (is_ipv4 && tail - head < QUEUE - 1) tail++;
        }
        for (; head < tail && queue[head % QUEUE].due <= now_ms(); head++) {
            int to = queue[head % QUEUE].bytes[DESTINATION_BYTE];
            if (to >= 1 && to <= devices && write(fds[to].fd, queue[head % QUEUE].bytes, queue[head % QUEUE].length) < 0) perror("write");
        }
    }
}
