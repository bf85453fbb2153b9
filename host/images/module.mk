# The catalog and the distributions' keys become part of the program. So ferry finds them however
# it was installed.
IMAGE_DATA := host/images/catalogue.json $(sort $(wildcard host/images/keys/*.asc))
IMAGE_KEYS := $(B)/gen/images/keys.h

$(IMAGE_KEYS): $(IMAGE_DATA) host/images/module.mk
	@mkdir -p $(@D)
	$(Q)for key in $(filter host/images/keys/%,$(IMAGE_DATA)); do \
		name=$${key##*/}; echo "KEY(\"$${name%.asc}\", \"$$key\")"; done >$@.new && mv $@.new $@

$(B)/obj/host/images/catalogue_data.o: $(IMAGE_KEYS) $(IMAGE_DATA)
$(B)/obj/host/images/boot_reader.o: host/images/boot_files.sh
$(B)/obj/host/images/seed.o: programs/ferry-guest/prepare_login.sh programs/ferry-guest/mount_shares.sh programs/ferry-guest/identity.sh \
    programs/ferry-guest/inherit_user_data.py
# ccache's depend mode doesn't notice the files that the assembler includes.
$(addprefix $(B)/obj/host/images/,catalogue_data.o boot_reader.o seed.o): private export CCACHE_DISABLE = 1
