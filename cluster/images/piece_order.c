#include "cluster/images/piece_order.h"

#include "base/bytes.h"
#include "base/files/file_range.h"
#include "cluster/images/image_wire.h"

static void piece_order_ask(struct piece_order *order, uint32_t piece)
{
    if (piece >= order->count || order->is_asked[piece])
        return;
    order->is_asked[piece] = true;
    order->asked[order->asked_count++] = piece;
}

void piece_order_read_asked(struct piece_order *order, int fd)
{
    uint8_t bytes[1024];
    for (ssize_t n; (n = file_range_read(fd, bytes, sizeof(bytes), order->asked_bytes)) >= 4;)
        for (ssize_t at = 0; at + 4 <= n; at += 4, order->asked_bytes += 4)
            piece_order_ask(order, bytes_get_u32(bytes + at));
}

void piece_order_set_boot(struct piece_order *order, const uint8_t *bytes, size_t length)
{
    if (order->boot_count)
        return;
    for (size_t at = 0; at + 4 <= length && order->boot_count < BOOT_PIECES_LIMIT; at += 4)
        if (bytes_get_u32(bytes + at) < order->count)
            order->boot[order->boot_count++] = bytes_get_u32(bytes + at);
}

struct urgent_list {
    const uint8_t *wanted;
    uint8_t *bytes;
    size_t count;
};

static void urgent_list_add(struct urgent_list *list, uint32_t piece)
{
    if (list->count < IMAGE_OFFER_LIMIT && list->wanted[piece / 8] >> piece % 8 & 1)
        bytes_put_u32(list->bytes + 4 * list->count++, piece);
}

static void urgent_list_add_all(struct urgent_list *list, const uint8_t *have,
                                const uint32_t *pieces, uint32_t count, uint32_t *next)
{
    while (*next < count && have[pieces[*next]])
        (*next)++;
    for (uint32_t i = *next; i < count && list->count < IMAGE_OFFER_LIMIT; i++)
        urgent_list_add(list, pieces[i]);
}

size_t piece_order_list_urgent(struct piece_order *order, const uint8_t *wanted, uint8_t *out)
{
    struct urgent_list list = {.wanted = wanted, .bytes = out};
    if (!order->asked_count)
        return 0;
    urgent_list_add_all(&list, order->have, order->asked, order->asked_count, &order->asked_next);
    urgent_list_add_all(&list, order->have, order->boot, order->boot_count, &order->boot_next);
    const uint32_t last = order->asked[order->asked_count - 1];
    for (uint32_t piece = last + 1; piece <= last + PIECES_READ_AHEAD && piece < order->count;
         piece++)
        urgent_list_add(&list, piece);
    return 4 * list.count;
}

void piece_order_add_boot(struct piece_order *order)
{
    for (uint32_t i = 0; i < order->boot_count; i++)
        piece_order_ask(order, order->boot[i]);
}
