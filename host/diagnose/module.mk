# The self-test has the test guest inside, so it works however ferry was installed.
$(B)/obj/host/diagnose/self_test_guest.o: $(BUILD_ROOT)/guest/testguest.elf
