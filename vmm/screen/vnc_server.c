#include "vmm/screen/vnc_server.h"

#include <poll.h>
#include <rfb/rfb.h>

#include "base/cleanup.h"
#include "base/library.h"
#include "base/process/memory_limit.h"
#include "base/sandbox/helper_process.h"
#include "base/utf8.h"
#include "devices/screen/keys.h"
#include "vmm/screen/screen_stream.h"
#include "vmm/screen/vnc_keyboard.h"

enum {
    START_MS = 30000,
    LINGER_MS = 5000, // for the input that a viewer sent just before it disconnected
    MEMORY_LIMIT = 1 << 30,
    BAND_ROWS = 16, // changes of so many rows are one rectangle
    // The extension by which viewers send keys instead of characters ("QEMU Extended Key Event").
    ENCODING_KEYS = -258,
    MESSAGE_KEY = 255,
    RESIZE_FORWARDED = 4, // the answer to a viewer that asks for another size
};

enum { MACHINE_FD = HELPER_FIRST_FD, VIEWER_FD }; // of the server and its watchdog

#define VNC_FUNCTIONS(F)                                                                           \
    F(rfbGetScreen)                                                                                \
    F(rfbLogEnable)                                                                                \
    F(rfbMarkRectAsModified)                                                                       \
    F(rfbNewClient)                                                                                \
    F(rfbNewFramebuffer)                                                                           \
    F(rfbProcessClientMessage)                                                                     \
    F(rfbReadExact)                                                                                \
    F(rfbRegisterProtocolExtension)                                                                \
    F(rfbSendServerCutText)                                                                        \
    F(rfbSendServerCutTextUTF8)                                                                    \
    F(rfbUpdateClient)                                                                             \
    F(rfbWriteExact)

struct vnc_server {
    VNC_FUNCTIONS(LIBRARY_MEMBER)
    rfbScreenInfoPtr screen;
    rfbClientPtr viewer;
    struct vnc_keyboard keyboard;
    struct screen_copy copy;
    char text[CLIPBOARD_LIMIT]; // from the guest
};

// ---- input ----

static void vnc_send(uint16_t kind, int first, int second, int third)
{
    const struct screen_message message = {kind,
                                           {(uint16_t)first, (uint16_t)second, (uint16_t)third}};
    // If it fails, the machine has gone, which the next read notices.
    send(MACHINE_FD, &message, sizeof(message), MSG_NOSIGNAL);
}

static void vnc_send_key(unsigned key, bool down)
{
    vnc_send(SCREEN_KEY, (int)key, down, 0);
}

static void vnc_on_key(rfbBool down, rfbKeySym symbol, rfbClientPtr viewer)
{
    struct vnc_server *server = viewer->screen->screenData;
    vnc_keyboard_take_symbol(&server->keyboard, symbol, down);
}

static void vnc_on_pointer(int buttons, int x, int y, rfbClientPtr viewer)
{
    vnc_send(SCREEN_POINTER, x, y, buttons);
}

static int vnc_on_resize(int width, int height, int count, struct rfbExtDesktopScreen *screens,
                         rfbClientPtr viewer)
{
    vnc_send(SCREEN_SIZE, width, height, 0);
    return RESIZE_FORWARDED;
}

// The server agrees to the extension by an update with an empty rectangle of its encoding.
static rfbBool vnc_on_encoding(rfbClientPtr viewer, void **data, int encoding)
{
    static const uint8_t update[16] = {[3] = 1, [12] = 0xff, 0xff, 0xfe, 0xfe};
    const struct vnc_server *server = viewer->screen->screenData;
    return encoding == ENCODING_KEYS &&
           server->rfbWriteExact(viewer, (const char *)update, sizeof(update)) > 0;
}

// After the type, big-endian: u8 0, u16 pressed, u32 character, u32 scancode.
static rfbBool vnc_on_message(rfbClientPtr viewer, void *data, const rfbClientToServerMsg *message)
{
    struct vnc_server *server = viewer->screen->screenData;
    uint8_t body[11];
    uint32_t numbers[2];
    if (message->type != MESSAGE_KEY ||
        server->rfbReadExact(viewer, (char *)body, sizeof(body)) <= 0 || body[0] != 0)
        return FALSE;
    memcpy(numbers, body + 3, sizeof(numbers));
    unsigned key = keys_from_scancode(ntohl(numbers[1]));
    if (key)
        vnc_keyboard_take_key(&server->keyboard, key, body[1] || body[2]);
    else
        vnc_on_key(body[1] || body[2], ntohl(numbers[0]), viewer);
    return TRUE;
}

// ---- the clipboard ----

struct vnc_text {
    char utf8[CLIPBOARD_LIMIT], latin1[CLIPBOARD_LIMIT];
    size_t utf8_length, latin1_length;
};

// Leaves out control characters, with which a text could give commands to a terminal. Bytes that
// aren't UTF-8 count as Latin-1, which older viewers send. Returns false if the text is too long.
static bool vnc_clean_text(const char *bytes, size_t length, struct vnc_text *out)
{
    out->utf8_length = out->latin1_length = 0;
    for (size_t at = 0, n; at < length; at += n ? n : 1) {
        uint32_t c;
        n = utf8_decode(bytes + at, length - at, &c);
        c = n ? c : (uint8_t)bytes[at];
        if ((c < ' ' && c != '\n' && c != '\t') || (c >= 0x7f && c < 0xa0))
            continue;
        const uint8_t converted[2] = {(uint8_t)(0xc0 | c >> 6), (uint8_t)(0x80 | (c & 0x3f))};
        size_t size = n ? n : sizeof(converted);
        if (out->utf8_length + size > CLIPBOARD_LIMIT)
            return false;
        memcpy(out->utf8 + out->utf8_length, n ? (const void *)(bytes + at) : converted, size);
        out->utf8_length += size;
        out->latin1[out->latin1_length++] = (char)(c < 0x100 ? c : '?');
    }
    return out->utf8_length > 0;
}

static void vnc_on_text(char *bytes, int length, rfbClientPtr viewer)
{
    struct vnc_text text;
    if (length < 0 || !vnc_clean_text(bytes, (size_t)length, &text))
        return;
    vnc_send(SCREEN_TEXT, (int)text.utf8_length, 0, 0);
    send(MACHINE_FD, text.utf8, text.utf8_length, MSG_NOSIGNAL);
}

static void vnc_pass_text(struct vnc_server *server, size_t length)
{
    struct vnc_text text;
    // The library would also send it in the middle of the handshake.
    if (!server->viewer || server->viewer->state != RFB_NORMAL ||
        !vnc_clean_text(server->text, length, &text))
        return;
    // The first function also takes Latin-1, but version 0.9.14 sends a wrong length with it.
    if (server->viewer->enableExtendedClipboard)
        server->rfbSendServerCutTextUTF8(server->screen, text.utf8, (int)text.utf8_length, NULL, 0);
    else
        server->rfbSendServerCutText(server->screen, text.latin1, (int)text.latin1_length);
}

// ---- pictures ----

static void vnc_show_copy(struct vnc_server *server)
{
    const struct screen_copy *copy = &server->copy;
    rfbPixelFormat *format = &server->screen->serverFormat;
    server->rfbNewFramebuffer(server->screen, (char *)copy->pixels, (int)copy->size.width,
                              (int)copy->size.height, 8, 3, PICTURE_PIXEL_SIZE);
    // That has reset the format to one with red in the lowest byte.
    format->redShift = 16;
    format->blueShift = 0;
    format->depth = 24;
    if (server->viewer)
        server->screen->setTranslateFunction(server->viewer);
}

// Receives a whole picture, and marks what has changed. Or passes a text on.
static int vnc_receive_picture(struct vnc_server *server, struct error *err)
{
    const struct screen_copy *copy = &server->copy;
    struct screen_message message = {0};
    while (message.kind != SCREEN_END && (message.kind != SCREEN_TEXT || !server->viewer)) {
        int r = screen_stream_receive(MACHINE_FD, &server->copy, &message, err);
        if (r < 0)
            return r;
        int top = message.values[0] / BAND_ROWS * BAND_ROWS;
        if (message.kind == SCREEN_SIZE)
            vnc_show_copy(server);
        else if (message.kind == SCREEN_TEXT)
            vnc_pass_text(server, message.values[0]);
        else if (message.kind == SCREEN_ROW && copy->left < copy->right)
            server->rfbMarkRectAsModified(server->screen, (int)copy->left, top, (int)copy->right,
                                          top + BAND_ROWS);
    }
    return 0;
}

// ---- the process ----

static int vnc_load_library(struct vnc_server *server, struct error *err)
{
    int r = library_load(LIBRARY_VNC, VNC_FUNCTIONS(LIBRARY_NAME), server, err);
    return r ? error_prefix(err, "VNC isn't available on the machine's host") : 0;
}

static int vnc_confine(void *name, struct error *err)
{
    struct vnc_server trial = {0};
    int r = vnc_load_library(&trial, err); // it stays in memory
    memory_limit_own(MEMORY_LIMIT);
    return r ? r : helper_enter_sandbox(NULL, err);
}

static int vnc_prepare(struct vnc_server *server, const char *name, struct error *err)
{
    int r = vnc_load_library(server, err);
    if (r < 0)
        return r;
    server->rfbLogEnable(0);
    rfbScreenInfoPtr screen = server->rfbGetScreen(NULL, NULL, 4, 4, 8, 3, PICTURE_PIXEL_SIZE);
    if (!screen)
        return error_set(err, ENOMEM, "not enough memory for the VNC server");
    screen->screenData = server;
    screen->desktopName = name;
    screen->cursor = NULL; // the guest's is in the picture
    screen->deferUpdateTime = 0;
    screen->kbdAddEvent = vnc_on_key;
    screen->ptrAddEvent = vnc_on_pointer;
    screen->setDesktopSizeHook = vnc_on_resize;
    screen->setXCutText = screen->setXCutTextUTF8 = vnc_on_text;
    server->screen = screen;
    server->keyboard.send = vnc_send_key;
    server->copy.text = server->text;
    return vnc_receive_picture(server, err);
}

static void vnc_serve(struct vnc_server *server, int fd)
{
    struct error ignored = {0};
    struct pollfd states[] = {{.fd = fd, .events = POLLIN}, {.fd = MACHINE_FD, .events = POLLIN}};
    rfbClientPtr viewer = server->viewer = server->rfbNewClient(server->screen, fd);
    while (viewer && viewer->sock >= 0 && poll(states, 2, -1) > 0) {
        if (states[1].revents && vnc_receive_picture(server, &ignored) < 0)
            return;
        if (states[0].revents)
            server->rfbProcessClientMessage(viewer);
        // Input comes first, because a failed write would discard it.
        if (poll(states, 1, 0) == 0)
            server->rfbUpdateClient(viewer);
    }
}

// Sends its watchdog an empty text when it is ready.
static int vnc_run(void *name, struct error *err)
{
    int encodings[] = {ENCODING_KEYS, 0};
    rfbProtocolExtension keys = {.pseudoEncodings = encodings,
                                 .enablePseudoEncoding = vnc_on_encoding,
                                 .handleMessage = vnc_on_message};
    struct vnc_server server = {0};
    int r = vnc_prepare(&server, name, err);
    if (r < 0)
        return r;
    helper_send(HELPER_SOCKET, "", 1, -1);
    server.rfbRegisterProtocolExtension(&keys);
    vnc_serve(&server, VIEWER_FD);
    return 0;
}

HELPER_KIND(vnc_helper, .name = "ferry-vnc", .prepare = vnc_confine, .run = vnc_run);

static int vnc_await_ready(int helper, struct error *err)
{
    char text[sizeof(err->message)] = "";
    poll(&(struct pollfd){.fd = helper, .events = POLLIN}, 1, START_MS);
    if (recv(helper, text, sizeof(text) - 1, 0) <= 0)
        return error_set(err, EIO, "the VNC server failed to start");
    return *text ? error_set(err, EIO, "%s", text) : 0;
}

// Returns when the machine or the viewer disconnects, or the server exits. Scripts disconnect right
// after their last keystroke, so the server and then the machine get some time to read the
// remaining input.
static void vnc_await_end(int server)
{
    enum { VIEWER, MACHINE, SERVER };
    struct pollfd states[] = {[VIEWER] = {.fd = VIEWER_FD},
                              [MACHINE] = {.fd = MACHINE_FD, .events = POLLRDHUP},
                              [SERVER] = {.fd = server}};
    while (poll(states, 3, -1) < 0 && errno == EINTR)
        continue;
    poll(&states[MACHINE], 2, LINGER_MS);
    shutdown(MACHINE_FD, SHUT_WR);
    poll(&states[MACHINE], 1, LINGER_MS);
}

// Runs the server as a child, and kills it when the connection ends. The server may be waiting for
// the rest of a message from the viewer, or an attacker may control it.
static int vnc_watchdog(void *name, struct error *err)
{
    const struct helper_request request = {.kind = &vnc_helper,
                                           .arguments = name,
                                           .size = strlen(name) + 1,
                                           .fds = {MACHINE_FD, VIEWER_FD},
                                           .fd_count = 2};
    struct helper_child server;
    helper_leave_directory(NULL);
    int r = helper_child_start(&request, &server, err);
    if (!r)
        r = vnc_await_ready(server.socket, err);
    if (!r)
        r = helper_send(HELPER_SOCKET, "", 1, -1);
    if (!r)
        vnc_await_end(server.socket);
    helper_child_close(&server);
    return r;
}

HELPER_KIND(vnc_watchdog_helper, .name = "ferry-vnc-guard", .calls = CALLS_PROGRAMS,
            .capabilities = HELPER_ALL_CAPABILITIES, .run = vnc_watchdog);

int vnc_server_start(int stream, const char *name, struct error *err)
{
    auto_close int guard = -1;
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket for the VNC server");
    const struct helper_request request = {.kind = &vnc_watchdog_helper,
                                           .arguments = name,
                                           .size = strlen(name) + 1,
                                           .fds = {stream, ends[0]},
                                           .fd_count = 2};
    int r = helper_start(&request, &guard, err);
    close(ends[0]);
    if (!r)
        r = vnc_await_ready(guard, err);
    if (r)
        close(ends[1]);
    return r ? r : ends[1];
}
