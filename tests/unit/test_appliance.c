// Each element of a description is mapped, dropped, reported or refused.
#include <check.h>
#include <string.h>

#include "host/images/import/appliance.h"
#include "tests/unit/run_suite.h"

#define DOMAIN(rest)         "<domain>" rest "</domain>"
#define DEVICES(rest)        DOMAIN("<devices>" rest "</devices>")
#define DISK(name, rest)     "<disk><source file='" name "'/><target dev='" name "'/>" rest "</disk>"
#define OVF(rest)            "<Envelope><File id='a' href='a'/><File id='b' href='b'/>" rest "</Envelope>"
#define TAG(name, text)      "<" #name ">" #text "</" #name ">"
#define ITEM(type, id, rest) "<Item>" TAG(ResourceType, type) TAG(InstanceID, id) rest "</Item>"
#define DRIVE(id, rest)      ITEM(17, id, "<HostResource>/file/" #id "</HostResource>" rest)
#define FOUR(text)           text text text text

static struct appliance a;
static struct error err;

static int parse(const char *text)
{
    return appliance_parse(text, strlen(text), &a, &err);
}

static const struct {
    int result;
    const char *word, *text;
} losses[] = {
    {0, "<future>", DOMAIN("<future/>")},
    {0, "future='1'", DEVICES(DISK("vda", "<driver future='1'/>"))},
    {0, "serial number", DEVICES(DISK("vda", "<serial>1</serial>"))},
    {0, "Windows", DEVICES(DISK("hda", ""))},
    {0, "Secure Boot", DOMAIN("<os><loader secure='yes'/></os>")},
    {0, "a.iso", DEVICES("<disk device='cdrom'><source file='a.iso'/></disk>")},
    {0, "beyond the first 8", DEVICES(FOUR(FOUR("<interface/>")))},
    {0, "instead of the requested 99", DOMAIN("<vcpu>99</vcpu>")},
    {0, "<Future>", OVF(ITEM(3, 1, "<Future/>"))},
    {0, "00:50:56:01:02:03", OVF(ITEM(10, 1, TAG(Address, 005056010203)))},
    {0, "Secure Boot", OVF("<Config key='uefi.secureBoot.enabled' value='TRUE'/>")},
    {0, "isn't attached to a controller", OVF("<Disk diskId='d' fileRef='a'/>")},
    {-ENOTSUP, "x86", DOMAIN("<os><type arch='aarch64'>hvm</type></os>")},
    {-ENOTSUP, "containers", DOMAIN("<os><type>exe</type></os>")},
    {-ENOTSUP, "encrypted", DEVICES(DISK("vda", "<encryption/>"))},
    {-ENOTSUP, "isn't backed by a file", DEVICES("<disk type='volume'/>" DISK("vdb", ""))},
    {-ENOTSUP, "disks (maximum: 16)", DEVICES(FOUR(FOUR(DISK("vda", ""))) DISK("vdb", ""))},
    {-ENOTSUP, "x86", OVF("<OperatingSystemSection osType='arm-ubuntu-64'/>")},
    {-ENOTSUP, "parent",
     OVF("<Disk diskId='d' fileRef='a' parentRef='c'/>" ITEM(17, 1, TAG(HostResource, d)))},
    {-EINVAL, "<References>", OVF(DRIVE(c, "") DRIVE(a, ""))},
    {-EINVAL, "unit", DOMAIN("<memory unit='pages'>99999</memory>")},
};

START_TEST(losses_are_named)
{
    ck_assert_int_eq(parse(losses[_i].text), losses[_i].result);
    const char *text = losses[_i].result ? err.message : a.reported;
    ck_assert_msg(strstr(text, losses[_i].word), "%s", text);
}
END_TEST

START_TEST(what_guests_do_without_is_only_listed)
{
    ck_assert_int_eq(parse(DEVICES("<controller type='usb'/>" DISK("vda", ""))), 0);
    ck_assert_str_eq(a.reported, "");
    ck_assert_str_eq(a.dropped, "<controller type='usb'> in <devices>\n");
    ck_assert_int_eq(a.firmware, FIRMWARE_BIOS);
}
END_TEST

static const struct {
    const char *first, *boot, *text;
} orders[] = {
    {"vdz", "vdz", DEVICES(DISK("vdaa", "") DISK("vdz", ""))},
    {"vda", "vdb", DEVICES(DISK("vda", "<boot order='3'/>") DISK("vdb", "<boot order='2'/>"))},
    {"b", "b", OVF(DRIVE(a, TAG(AddressOnParent, 10)) DRIVE(b, TAG(AddressOnParent, 2)))},
    {"b", "b",
     OVF(DRIVE(a, TAG(Parent, 1)) DRIVE(b, TAG(Parent, 2)) ITEM(5, 1, TAG(Address, 1))
             ITEM(5, 2, TAG(Address, 0)))},
    {"a", "b", OVF(DRIVE(a, "") DRIVE(b, "") "<BootOrderSection type='disk' instanceId='b'/>")},
};

START_TEST(the_same_disk_boots)
{
    ck_assert_int_eq(parse(orders[_i].text), 0);
    ck_assert_str_eq(a.disks[0].path, orders[_i].first);
    ck_assert_str_eq(a.disks[a.boot_disk].path, orders[_i].boot);
}
END_TEST

START_TEST(sizes_are_those_that_the_guest_had)
{
    ck_assert_int_eq(parse(DOMAIN("<vcpu current='2'>128</vcpu><memory unit='GB'>1</memory>")), 0);
    ck_assert_uint_eq(a.cpus, 2);
    ck_assert_uint_eq(a.memory, 954 << 20);
    ck_assert_int_eq(
        parse(OVF("<Configuration id='s'/><Item configuration='s'>" TAG(InstanceID, 1)
                      TAG(VirtualQuantity, 1) "</Item>" ITEM(
                          4, 1, TAG(VirtualQuantity, 8) TAG(AllocationUnits, GigaBytes)))),
        0);
    ck_assert_uint_eq(a.memory, 1 << 30);
}
END_TEST

int main(void)
{
    Suite *s = suite_create("appliances");
    TCase *t = tcase_create("descriptions");
    tcase_add_loop_test(t, losses_are_named, 0, sizeof(losses) / sizeof(losses[0]));
    tcase_add_test(t, what_guests_do_without_is_only_listed);
    tcase_add_loop_test(t, the_same_disk_boots, 0, sizeof(orders) / sizeof(orders[0]));
    tcase_add_test(t, sizes_are_those_that_the_guest_had);
    suite_add_tcase(s, t);
    return run_suite(s);
}
