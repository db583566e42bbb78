"""A processor's database can hold unsent output of records that a restored log no longer has."""

from contextlib import closing

from tests.conformance.eos import test_processor_database
from tests.conformance.eos.processors import invoices, processor
from tests.contract.positions.logs import ChangingLog

books = test_processor_database.books


def test_stored_output_of_a_lost_record_is_not_sent_for_the_record_that_has_its_offset(books, tmp_path):
    def stop_at_two(order, transaction):
        books.bill(order, transaction)
        if order.offset() == 2:
            billing.stop()

    def has_output(request):
        return request.topics[0].partitions[0].committed_offset > 1

    with closing(ChangingLog(tmp_path)) as log:
        log.create(["orders", "invoices"])
        log.broker.produce("orders", "0")
        books.run(log.broker)
        log.broker.produce("orders", "1")
        restore = log.back_up()
        log.broker.produce("orders", "2")
        billing = processor(log.broker, stop_at_two, database=books.url)
        with log.broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", when=has_output):
            billing.run()
        restore()
        log.broker.produce("orders", "3")

        books.run(log.broker, accept_loss=True)

        assert (books.rows(), invoices(log.broker)) == ([0, 1, 2, 3], [b"0", b"1", b"3"])
