// image.list, and new machines from an image. Storage and servers of images may not answer, so a
// worker accesses them (cluster/worker/worker_program.h).
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/hex.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/methods.h"
#include "cluster/worker/cluster_machine.h"

// Returns the worker's result, or NULL with an error. Takes ownership of `request`.
static json_t *api_images_ask_worker(struct api_call *call, const char *task, json_t *request)
{
    json_t *result = api_ask_worker(call, task, request, "cannot look up the image");
    if (!result && call->err.code != ETIMEDOUT)
        call->err.code = EINVAL; // report it as an invalid parameter
    return result;
}

// Adds the images of the cluster to a worker's request. Without them, the worker only knows this
// host's images.
static json_t *api_images_add_copies(struct api_call *call, json_t *request)
{
    json_t *images;
    if (api_image_read_copies(call, &images) == 0)
        json_object_set_new(request, "images", images);
    call->err = (struct error){0};
    return request;
}

int api_image_find_version(struct api_call *call, const char *name, json_t **version)
{
    json_t *request = api_images_add_copies(call, json_pack("{s:s}", "image", name));
    *version = api_images_ask_worker(call, "version", request);
    return *version ? 0 : -call->err.code;
}

int api_image_list(struct api_call *call)
{
    json_t *images =
        api_images_ask_worker(call, "images", api_images_add_copies(call, json_object()));
    if (images)
        call->result = json_pack("{s:o}", "images", images);
    return images ? 0 : -call->err.code;
}

// Tenants may only use named images. Otherwise they could find any image by guessing a few digits
// of its digest. The answer is the same whether there is such an image or not.
static int api_images_check_tenant(struct api_call *call, const json_t *images)
{
    const char *reference = api_text(call, "image");
    const size_t length = strlen(reference);
    const json_t *image = cluster_machine_find_image(images, reference);
    if (!call->caller->tenant[0] || length < IMAGE_SHORTEST_DIGEST ||
        strspn(reference, HEX_DIGITS) != length ||
        strcmp(json_field_text(image, "name"), reference) == 0)
        return 0;
    return api_refuse(call, EPERM, "tenants can only use named images");
}

int api_image_describe(struct api_call *call, json_t **config_json)
{
    int r = api_cluster_hosts(call);
    json_t *request = json_copy((json_t *)(uintptr_t)call->params);
    json_object_update(request, call->result);
    json_decref(call->result);
    call->result = NULL;
    if (!r)
        r = api_images_check_tenant(
            call, json_object_get(api_images_add_copies(call, request), "images"));
    if (r) {
        json_decref(request);
        return r;
    }
    *config_json = api_images_ask_worker(call, "describe", request);
    return *config_json ? 0 : -call->err.code;
}
