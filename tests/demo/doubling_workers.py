"""The workers of `exactlog demo`, with a `Processor` whose handler bills order 7 twice."""

from exactlog.demo import workers
from exactlog.eos import Processor


def doubling_processor(address, *, handle, **options):
    def bill(order, transaction):
        for _ in range(2 if order.key() == b"order-7" else 1):
            handle(order, transaction)

    return Processor(address, handle=bill, **options)


if __name__ == "__main__":
    workers.Processor = doubling_processor
    workers.main()
