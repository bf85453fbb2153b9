#include "host/snapshots/snapshot_ovf.h"

#include <string.h>

#include "devices/net/net_mac.h"

#define RASD(name, value) "<rasd:" name ">" value "</rasd:" name ">"
enum { FIRST_DISK_ID = 10, FIRST_NIC_ID = 50 };

static void snapshot_ovf_write_text(const char *element, const char *text, FILE *out)
{
    fprintf(out, "<ferry:%s>", element);
    for (; *text; text++)
        fprintf(out, strchr("<>&", *text) ? "&#%d;" : "%c", *text);
    fprintf(out, "</ferry:%s>\n", element);
}

static void snapshot_ovf_write_files(const struct snapshot_ovf *ovf, FILE *out)
{
    const struct snapshot_ovf_file *file, *end = ovf->files + ovf->file_count;
    fputs("<References>\n", out);
    for (file = ovf->files; file < end; file++)
        fprintf(out, "<File ovf:id=\"%s\" ovf:href=\"%s\"/>\n", file->name, file->name);
    fputs("</References>\n<DiskSection><Info>Disks</Info>\n", out);
    for (file = ovf->files; file < end && file->capacity; file++)
        fprintf(out,
                "<Disk ovf:diskId=\"disk%td\" ovf:fileRef=\"%s\" ovf:capacity=\"%llu\" "
                "ovf:format=\"http://www.vmware.com/interfaces/specifications/vmdk.html"
                "#streamOptimized\"/>\n",
                file - ovf->files, file->name, (unsigned long long)file->capacity);
    fputs("</DiskSection>\n", out);
}

// The schema wants the elements of an item in alphabetical order.
static void snapshot_ovf_write_items(const struct snapshot_ovf *ovf, FILE *out)
{
    // clang-format off
    static const char base[] =
        "<Item>" RASD("ElementName", "CPUs") RASD("InstanceID", "1") RASD("ResourceType", "3")
            RASD("VirtualQuantity", "%u") "</Item>\n"
        "<Item>" RASD("AllocationUnits", "byte * 2^20") RASD("ElementName", "Memory")
            RASD("InstanceID", "2") RASD("ResourceType", "4") RASD("VirtualQuantity", "%llu")
            "</Item>\n"
        "<Item>" RASD("ElementName", "Controller") RASD("InstanceID", "3")
            RASD("ResourceSubType", "lsilogic") RASD("ResourceType", "6") "</Item>\n";
    static const char disk[] =
        "<Item>" RASD("AddressOnParent", "%u") RASD("ElementName", "Disk")
            RASD("HostResource", "ovf:/disk/disk%u") RASD("InstanceID", "%u") RASD("Parent", "3")
            RASD("ResourceType", "17") "</Item>\n";
    static const char nic[] =
        "<Item>" RASD("Address", "%s") RASD("ElementName", "Network") RASD("InstanceID", "%u")
            RASD("ResourceType", "10") "</Item>\n";
    // clang-format on
    const struct machine_config *config = ovf->config;
    char mac[NET_MAC_TEXT_SIZE];
    fprintf(out, base, config->cpus, (unsigned long long)(config->memory >> 20));
    for (unsigned i = 0; i < ovf->file_count && ovf->files[i].capacity; i++)
        fprintf(out, disk, i + (i >= 7), i, FIRST_DISK_ID + i); // the controller has SCSI ID 7
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind != NET_NONE)
            fprintf(out, nic, net_mac_format(config->nets[i].mac, mac), FIRST_NIC_ID + i);
    if (config->firmware == FIRMWARE_UEFI)
        fputs("<vmw:Config ovf:required=\"false\" vmw:key=\"firmware\" vmw:value=\"efi\"/>\n", out);
}

void snapshot_ovf_write(const struct snapshot_ovf *ovf, FILE *out)
{
    fputs("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n"
          "<Envelope xmlns=\"http://schemas.dmtf.org/ovf/envelope/1\" "
          "xmlns:ovf=\"http://schemas.dmtf.org/ovf/envelope/1\" "
          "xmlns:rasd=\"http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/"
          "CIM_ResourceAllocationSettingData\" "
          "xmlns:vmw=\"http://www.vmware.com/schema/ovf\" xmlns:ferry=\"urn:ferry:ovf\">\n",
          out);
    snapshot_ovf_write_files(ovf, out);
    fprintf(out,
            "<VirtualSystem ovf:id=\"%s\"><Info>A machine</Info>\n"
            "<VirtualHardwareSection><Info>Hardware</Info>\n",
            ovf->config->name);
    snapshot_ovf_write_items(ovf, out);
    fputs("</VirtualHardwareSection>\n"
          "<ferry:FerrySection ovf:required=\"false\" ferry:version=\"1\">"
          "<Info>Settings for ferry</Info>\n",
          out);
    snapshot_ovf_write_text("Settings", ovf->settings, out);
    for (unsigned i = 0; i < ovf->file_count; i++)
        if (!ovf->files[i].capacity)
            snapshot_ovf_write_text("BootFile", ovf->files[i].name, out);
    if (*ovf->omitted)
        snapshot_ovf_write_text("Omitted", ovf->omitted, out);
    fputs("</ferry:FerrySection></VirtualSystem></Envelope>\n", out);
}
