"""The user data in a copy's seed: a cloud-init part handler that contains the original's user data.

cloud-init only sees the original through this handler, so no setting can apply it without skipping the steps that already ran.
The seed adds the #part-handler line and defines SEED, which holds the original and the text of prepare_login.sh.
"""

import base64
import logging
import os
import subprocess

SEED = globals()["SEED"]
handler_version = 2
frequency = "always"


def list_types():
    return ["text/x-ferry"]  # no part has this type, but a handler without types isn't called for __end__


def call_shell(function):
    if subprocess.call(["sh", "-c", SEED["script"] + function]) != 0:
        raise RuntimeError(function + " failed")


def apply_original(cloud):
    original = base64.b64decode(SEED["original"])
    # The digest, `cloud-init query` and the user's scripts all read this file.
    with open(cloud.get_ipath("userdata_raw"), "wb") as file:
        file.write(original)
    call_shell("resume_user_data")
    # Extend the message that cloud-init is iterating over. Its own parser handles gzip, MIME and #include.
    message = cloud.datasource.get_userdata()
    if len(message.get_payload()) == 1:  # otherwise, the parts are cached from an earlier boot
        message.attach(cloud.datasource.ud_proc.process(original))


def fail_boot(text):
    """cloud-init only warns about a handler's failure, so boot_result.sh reports it."""
    with open("/run/ferry-user-data-error", "w") as file:
        file.write(text + "\nRestarting won't help. Fix the cause, then create the copy again")


def handle_part(cloud, content_type, _filename, _payload, _frequency):
    try:
        if content_type == "__begin__":
            apply_original(cloud)
        elif content_type == "__end__":  # the built-in handler has already written cloud-config.txt
            call_shell("drop_inherited_identity")
    except Exception as error:
        text = "cannot apply the inherited user data: %s" % error
        logging.getLogger(__name__).error(text)
        # A configured disk is usable without its user data, but not with the original's identity.
        if content_type == "__end__" or not os.path.exists(cloud.get_ipath("sem") + "/config_users_groups"):
            fail_boot(text)
