"""The cache of values that peers send again and again holds one value for each owner."""

import weakref
from dataclasses import dataclass

from cmkms.common.binary import Form, Remembered


@dataclass(frozen=True)
class Report:
    owner: bytes
    height: int


class ReportForm(Form[Report]):
    def write(self, value):
        return value.owner + bytes([value.height])

    def read(self, data, at):
        return Report(data[at : at + 1], data[at + 1]), at + 2


def remembered():
    return Remembered(ReportForm(), owner_of=lambda report: report.owner)


def test_decoding_keeps_only_the_latest_value_of_each_owner():
    form = remembered()
    decoded = [weakref.ref(form.read(data, 0)[0]) for data in (b"a\x01", b"b\x01", b"a\x02")]
    assert [report() for report in decoded] == [None, Report(b"b", 1), Report(b"a", 2)]
    assert form.read(b"b\x01", 0)[0] is decoded[1]()


def test_encoding_keeps_only_the_latest_value_of_each_owner():
    form = remembered()
    reports = [Report(b"a", 1), Report(b"b", 1), Report(b"a", 2)]
    assert [*map(form.write, reports)] == [b"a\x01", b"b\x01", b"a\x02"]
    encoded = [*map(weakref.ref, reports)]
    del reports
    assert [report() for report in encoded] == [None, Report(b"b", 1), Report(b"a", 2)]
