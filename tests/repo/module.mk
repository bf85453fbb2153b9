# Pages that follow from the code.
PAGES := methods libvirt
$(PAGES:%=$(B)/tests/repo/%_page): $(B)/tests/repo/%: $(B)/obj/tests/repo/%.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)
-include $(PAGES:%=$(B)/obj/tests/repo/%_page.d)

$(PAGES:%=%-page): %-page: $(B)/tests/repo/%_page
	$< > docs/reference/$*.md

cli-tests: $(PAGES:%=$(B)/tests/repo/%_page)
.PHONY: $(PAGES:%=%-page)
