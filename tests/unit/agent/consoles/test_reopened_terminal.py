"""Debian 13's login closes its terminal and opens it again."""

from agent.consoles.streams import PtyStream


async def test_the_stream_continues_after_the_program_reopens_its_terminal():
    stream = await PtyStream.open(["sh", "-c", 'name=$(tty); exec <&- >&- 2>&-; sleep 0.3; echo back >"$name"'])
    try:
        assert (await stream.read()).startswith(b"back")
    finally:
        await stream.close()
