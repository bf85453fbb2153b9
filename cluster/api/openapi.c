// Describes the methods that HTTP offers as an OpenAPI 3.1 document, from the table of methods.
#include <ctype.h>
#include <string.h>

#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/api/tokens.h"

// ---- schemas ----

static json_t *object_schema(const struct api_field *fields, bool closed);

static void add_limits(json_t *schema, const struct api_field *field)
{
    bool text = field->type == API_STRING;
    if (field->type != API_INTEGER && !(text && field->max))
        return;
    json_object_set_new(schema, text ? "minLength" : "minimum", json_integer(field->min));
    if (field->max)
        json_object_set_new(schema, text ? "maxLength" : "maximum", json_integer(field->max));
}

static json_t *schema_of(const struct api_field *field, bool closed)
{
    static const char *const names[] = {
        [API_STRING] = "string",  [API_INTEGER] = "integer", [API_BOOLEAN] = "boolean",
        [API_OBJECT] = "object",  [API_STRINGS] = "array",   [API_OBJECTS] = "array",
        [API_INTEGERS] = "array", [API_NUMBER] = "number",
    };
    const char *name = names[field->type];
    json_t *schema = field->type == API_OBJECT ? object_schema(field->fields, closed)
                                               : json_pack("{s:s}", "type", name);
    if (field->nullable)
        json_object_set_new(schema, "type", json_pack("[s, s]", name, "null"));
    if (field->help[0])
        json_object_set_new(schema, "description", json_string(field->help));
    if (field->values)
        json_object_set_new(schema, "enum", json_list_split(field->values, '|'));
    if (field->type == API_STRINGS)
        json_object_set_new(schema, "items", json_pack("{s:s}", "type", "string"));
    if (field->type == API_INTEGERS)
        json_object_set_new(schema, "items", json_pack("{s:s}", "type", "integer"));
    if (field->type == API_OBJECTS)
        json_object_set_new(schema, "items", object_schema(field->fields, closed));
    add_limits(schema, field);
    return schema;
}

// `closed`: the object has no other members. That holds for parameters. Later versions can add
// fields to results.
static json_t *object_schema(const struct api_field *fields, bool closed)
{
    json_t *schema = json_pack("{s:s}", "type", "object");
    if (!fields)
        return schema;
    json_t *properties = json_object(), *required = json_array();
    for (; fields->name; fields++) {
        json_object_set_new(properties, fields->name, schema_of(fields, closed));
        if (!fields->optional)
            json_array_append_new(required, json_string(fields->name));
    }
    json_object_set_new(schema, "properties", properties);
    if (json_array_size(required))
        json_object_set(schema, "required", required);
    json_decref(required);
    if (closed)
        json_object_set_new(schema, "additionalProperties", json_false());
    return schema;
}

// ---- operations ----

static bool is_in_path(const struct api_method_entry *method, const char *param)
{
    size_t length = strlen(param);
    const char *at = method->path;
    while ((at = strchr(at, '{'))) {
        at++;
        if (strncmp(at, param, length) == 0 && at[length] == '}')
            return true;
    }
    return false;
}

static json_t *parameter(const struct api_field *field, const char *name, const char *in)
{
    bool path = strcmp(in, "path") == 0;
    // A revision in a header is the ETag of an earlier answer, with its quotes.
    bool tag = strcmp(in, "header") == 0 && field->type == API_INTEGER;
    json_t *schema = tag ? json_pack("{s:s}", "type", "string") : schema_of(field, true);
    json_object_del(schema, "description");
    return json_pack("{s:s, s:s, s:b, s:s, s:o}", "name", name, "in", in, "required",
                     path || !field->optional, "description", field->help, "schema", schema);
}

// Parameters are in the path, a header, the query (GET), or the body.
static json_t *operation_parameters(const struct api_method_entry *method, json_t *body)
{
    json_auto_t *properties = json_object(), *required = json_array();
    json_t *list = json_array();
    bool reads = strcmp(method->verb, "GET") == 0;
    for (const struct api_field *field = method->params; field && field->name; field++) {
        bool tag = strcmp(field->name, "revision") == 0;
        if (is_in_path(method, field->name)) {
            json_array_append_new(list, parameter(field, field->name, "path"));
        } else if (tag) {
            json_array_append_new(list, parameter(field, "If-Match", "header"));
        } else if (reads) {
            json_array_append_new(list, parameter(field, field->name, "query"));
        } else {
            json_object_set_new(properties, field->name, schema_of(field, true));
            if (!field->optional)
                json_array_append_new(required, json_string(field->name));
        }
    }
    if (api_takes_request(method))
        json_array_append_new(
            list,
            json_pack("{s:s, s:s, s:s, s:{s:s}}", "name", "Idempotency-Key", "in", "header",
                      "description",
                      "a request ID; repeating a request with the same ID has no further effect",
                      "schema", "type", "string"));
    if (json_object_size(properties))
        json_object_update_new(body, json_pack("{s:b, s:{s:{s:{s:s, s:O, s:O, s:b}}}}", "required",
                                               json_array_size(required) > 0, "content",
                                               "application/json", "schema", "type", "object",
                                               "properties", properties, "required", required,
                                               "additionalProperties", 0));
    return list;
}

static json_t *answers(const struct api_method_entry *method)
{
    static const struct api_field none[] = {{0}};
    return json_pack("{s:{s:s, s:{s:{s:o}}}, s:{s:s}}", method->operation ? "202" : "200",
                     "description", method->operation ? "the operation was started" : "done",
                     "content", "application/json", "schema",
                     object_schema(method->result ? method->result : none, false), "default",
                     "$ref", "#/components/responses/Problem");
}

static json_t *operation(const struct api_method_entry *method)
{
    json_t *body = json_object(), *parameters = operation_parameters(method, body);
    json_t *object = json_pack("{s:s, s:s, s:o, s:o, s:s}", "operationId", method->name, "summary",
                               method->summary, "parameters", parameters, "responses",
                               answers(method), "x-role", api_role_name(method->role));
    if (json_object_size(body))
        json_object_set(object, "requestBody", body);
    json_decref(body);
    return object;
}

static json_t *components(void)
{
    json_t *problem = json_pack("{s:s, s:{s:{s:s}, s:{s:s}, s:{s:s}, s:{s:s}}, s:[s, s, s, s]}",
                                "type", "object", "properties", "title", "type", "string", "status",
                                "type", "integer", "detail", "type", "string", "code", "type",
                                "string", "required", "title", "status", "detail", "code");
    return json_pack("{s:{s:o}, s:{s:{s:s, s:{s:{s:{s:s}}}}}, s:{s:{s:s, s:s}}}", "schemas",
                     "Problem", problem, "responses", "Problem", "description",
                     "an error (RFC 9457)", "content", "application/problem+json", "schema", "$ref",
                     "#/components/schemas/Problem", "securitySchemes", "token", "type", "http",
                     "scheme", "bearer");
}

json_t *api_openapi(void)
{
    json_t *paths = json_object();
    for (const struct api_method_entry *method = api_methods; method->name; method++) {
        char verb[8] = "";
        if (!method->path)
            continue;
        for (size_t i = 0; i < sizeof(verb) - 1 && method->verb[i]; i++)
            verb[i] = (char)tolower(method->verb[i]);
        if (!json_object_get(paths, method->path))
            json_object_set_new(paths, method->path, json_object());
        json_object_set_new(json_object_get(paths, method->path), verb, operation(method));
    }
    return json_pack("{s:s, s:{s:s, s:s}, s:[{s:s, s:s}], s:o, s:o, s:[{s:[]}]}", "openapi",
                     "3.1.0", "info", "title", "ferry", "version", FERRY_VERSION, "servers", "url",
                     "/", "description", "the host that served this document", "paths", paths,
                     "components", components(), "security", "token");
}
