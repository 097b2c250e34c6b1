"""Scripts and Terraform write snippets and images straight into a storage's directories."""

import pytest

from agent.storage import Storages


async def directories_after_status(root, options=""):
    await Storages.parse(f"dir: files\n\tpath {root}\n\tcontent images,iso,snippets\n{options}", "n1").status("files")
    return {str(path.relative_to(root)) for path in root.rglob("*") if path.is_dir()}


@pytest.mark.parametrize("options", ["", "\tmkdir 0\n\tcreate-subdirs 1\n"])
async def test_the_directories_of_uploaded_content_exist_before_the_first_upload(tmp_path, options):
    assert await directories_after_status(tmp_path, options) == {"snippets", "template", "template/iso"}


@pytest.mark.parametrize("options", ["\tcreate-subdirs 0\n", "\tmkdir 0\n"])
async def test_they_can_be_turned_off(tmp_path, options):
    assert await directories_after_status(tmp_path, options) == set()


async def test_one_that_cannot_be_created_leaves_the_storage_usable(tmp_path):
    (tmp_path / "template").touch()
    assert await directories_after_status(tmp_path) == {"snippets"}
