# Pages that follow from the code.
$(B)/tests/repo/methods_page: $(B)/obj/tests/repo/methods_page.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)
-include $(B)/obj/tests/repo/methods_page.d

methods-page: $(B)/tests/repo/methods_page
	$(B)/tests/repo/methods_page > docs/reference/methods.md

cli-tests: $(B)/tests/repo/methods_page
.PHONY: methods-page
