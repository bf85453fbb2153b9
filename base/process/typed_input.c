#include "base/process/typed_input.h"

#include "base/process/terminal.h"

bool typed_input_wants_more(const struct typed_input *input)
{
    return input->has_menu || !input->waiting.length;
}

void typed_input_add(struct typed_input *input, const uint8_t *bytes, size_t length)
{
    for (size_t i = 0; i < length; i++) {
        const bool is_escape = input->has_menu && bytes[i] == TERMINAL_ESCAPE;
        const bool was_in_menu = input->in_menu;
        input->in_menu = is_escape && !was_in_menu;
        if (input->in_menu)
            input->open_menu(input->opaque);
        else if (was_in_menu && !is_escape)
            input->choose(input->opaque, bytes[i]);
        else if (input->waiting.length < TYPED_INPUT_LIMIT)
            byte_writer_u8(&input->waiting, bytes[i]);
    }
}

size_t typed_input_peek(const struct typed_input *input, const uint8_t **bytes)
{
    *bytes = input->waiting.length ? input->waiting.data + input->taken : NULL;
    return input->waiting.length - input->taken;
}

void typed_input_advance(struct typed_input *input, size_t length)
{
    input->taken += length;
    if (input->taken == input->waiting.length)
        input->taken = input->waiting.length = 0;
}

void typed_input_free(struct typed_input *input)
{
    byte_writer_free(&input->waiting);
}
