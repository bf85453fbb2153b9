// Prints what follows from the table of ferryd's methods: the reference page
// docs/reference/methods.md, or with the argument "openapi" the document that ferryd serves as
// /openapi.json.
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/api/methods.h"

static const char head[] =
    "# Methods of a cluster\n"
    "\n"
    "`make methods-page` writes this page from ferryd's own table (`cluster/api/method_table.h`).\n"
    "\n"
    "Each method can be called over [ferryd's socket](cluster-api.md#connections), and most of "
    "them\n"
    "over HTTPS, with the same parameters and results. In HTTP, parameters are in the path, in "
    "the\n"
    "query of a `GET`, or else in a JSON object as body. `request` is the header "
    "`Idempotency-Key`,\n"
    "and `revision` is `If-Match`. `/openapi.json` describes all this for programs.\n"
    "\n"
    "Methods for operators also have the parameter `request`, an ID that the caller chooses. If "
    "it\n"
    "gets no answer, it can repeat the request with the same ID, on any host. The change is made "
    "once,\n"
    "and both calls have the same result.\n"
    "\n"
    "The role says who may call a method: a `viewer`, an `operator`, an `admin`, or only a user of "
    "a\n"
    "host (`local`). Each may also do what those before it can.\n"
    "\n"
    "Tenants receive only the fields listed after \"Tenants see\", at any depth. A `*` includes\n"
    "everything inside a field, and a `?` marks a [masked](../guide/tenants.md#what-tenants-see) "
    "one.\n"
    "\n"
    "A value in parentheses is a default. \"`wrong-state` if ...\" means that the method fails "
    "with this\n"
    "error code in that case.\n";

static const char *const types[] = {
    [API_STRING] = "string",     [API_INTEGER] = "integer", [API_BOOLEAN] = "boolean",
    [API_OBJECT] = "object",     [API_STRINGS] = "strings", [API_OBJECTS] = "objects",
    [API_INTEGERS] = "integers", [API_NUMBER] = "number",
};

static void print_limits(const struct api_field *field)
{
    if (field->type == API_INTEGER && field->max)
        printf(", %" PRId64 " to %" PRId64, field->min, field->max);
    else if (field->type == API_INTEGER && field->min)
        printf(", from %" PRId64 " on", field->min);
    else if (field->type == API_STRING && field->max)
        printf(", up to %" PRId64 " characters", field->max);
}

static void print_values(const char *values)
{
    const char *before = "";
    while (*values) {
        size_t length = strcspn(values, "|");
        printf("%s`%.*s`", before, (int)length, values);
        before = ", ";
        values += length + (values[length] == '|');
    }
}

// Fields of objects follow the object, as `members.name`.
static void print_fields(const char *prefix, const struct api_field *field, bool limits)
{
    for (; field->name; field++) {
        char name[100];
        snprintf(name, sizeof(name), "%s%s", prefix, field->name);
        printf("| `%s` | %s%s", name, types[field->type], field->optional ? ", optional" : "");
        if (limits)
            print_limits(field);
        printf(" | %s%s", field->help, field->help[0] && field->values ? ": " : "");
        if (field->values)
            print_values(field->values);
        printf(" |\n");
        if (field->fields) {
            snprintf(name, sizeof(name), "%s%s.", prefix, field->name);
            print_fields(name, field->fields, limits);
        }
    }
}

static void print_method(const struct api_method_entry *method)
{
    static const char *const roles[] = {"viewer", "operator", "admin", "local"};
    printf("\n## %s\n\n%s\n\n", method->name, method->summary);
    bool proxied_only = !api_method_is_served(method);
    if (method->path)
        printf("`%s %s`, role `%s`\n", method->verb, method->path, roles[method->role]);
    else if (!proxied_only)
        printf("Only over the socket, role `%s`\n", roles[method->role]);
    if (method->machine)
        printf("%s `%s` of the [machine's process](cluster-api.md#consoles-logs-and-control)",
               proxied_only ? "Only" : "\nAlso", method->machine);
    if (proxied_only)
        printf(", role `%s`", roles[method->role]);
    if (method->reads_without_params)
        printf(", which viewers may call without parameters");
    if (method->here_only)
        printf(", without `%s`", method->here_only);
    printf(method->machine ? "\n" : "");
    if (method->for_tenants) {
        const int length = (int)strlen(method->for_tenants);
        if (length)
            printf("\nTenants see: `%.*s`\n", length - (method->for_tenants[length - 1] == ' '),
                   method->for_tenants);
        else
            printf("\nTenants can call this method.\n");
    }
    if (method->params) {
        printf("\n| parameter | type | |\n|---|---|---|\n");
        print_fields("", method->params, true);
    }
    if (method->result) {
        printf("\n| result | type | |\n|---|---|---|\n");
        print_fields("", method->result, false);
    }
}

int main(int argc, char **argv)
{
    if (argc == 2 && strcmp(argv[1], "openapi") == 0) {
        json_t *document = api_openapi();
        int r = document ? json_dumpf(document, stdout, JSON_INDENT(1)) : -1;
        json_decref(document);
        return r ? EXIT_FAILURE : EXIT_SUCCESS;
    }
    fputs(head, stdout);
    for (const struct api_method_entry *method = api_methods; method->name; method++)
        print_method(method);
    return fflush(stdout) ? EXIT_FAILURE : EXIT_SUCCESS;
}
