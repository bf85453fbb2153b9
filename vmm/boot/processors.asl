// The fixed part of a resizable machine's SSDT. acpi_tables.c appends a processor device for each
// possible vCPU, and the method CNTF (vCPU, value), which notifies one of them. The registers are
// described in devices/cpu_hotplug.h.
DefinitionBlock ("processors.aml", "SSDT", 2, "FERRY ", "FERRYVM ", 1)
{
    External (\_SB.CNTF, MethodObj)

    Scope (\_SB)
    {
        // Reserves the registers at LAYOUT_PORT_CPU_HOTPLUG.
        Device (CPIO)
        {
            Name (_HID, EisaId ("PNP0C02"))
            Name (_UID, 2)
            Name (_CRS, ResourceTemplate ()
            {
                IO (Decode16, 0x0660, 0x0660, 0x01, 0x03)
            })
        }

        OperationRegion (CREG, SystemIO, 0x0660, 0x03)
        Field (CREG, ByteAcc, NoLock, WriteAsZeros)
        {
            CPRE, 8,
            CINS, 8,
            CREM, 8
        }

        Method (CSTA, 1, NotSerialized)
        {
            If ((Arg0 < CPRE))
            {
                Return (0x0F)
            }
            Return (Zero)
        }

        // Returns a vCPU's MADT entry. Linux drops eject requests that arrive before it has set up
        // the processor device. It reads the entry during that setup, so have the request repeated.
        Method (CMAT, 1, Serialized)
        {
            CREM = Arg0
            Local0 = Buffer () {0, 8, 0, 0, 0, 0, 0, 0}
            Local0 [2] = Arg0
            Local0 [3] = Arg0
            Local0 [4] = (CSTA (Arg0) & One)
            Return (Local0)
        }

        Method (CEJC, 1, NotSerialized)
        {
            CPRE = Arg0
        }
    }

    // CPU_HOTPLUG_GPE. Notification 1 is a device check, and 3 is an eject request.
    Method (\_GPE._E03, 0, Serialized)
    {
        Local0 = \_SB.CINS
        While (Local0)
        {
            \_SB.CNTF (Local0, One)
            Local0 = \_SB.CINS
        }
        \_SB.CNTF (\_SB.CREM, 0x03)
    }
}
