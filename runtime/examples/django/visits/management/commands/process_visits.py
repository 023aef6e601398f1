import time

from django.core.management.base import BaseCommand

from visits.models import Visit


class Command(BaseCommand):
    help = "Marks new visits as processed, until it is stopped."

    def handle(self, *arguments: str, **options: object) -> None:
        while True:
            if count := Visit.objects.filter(processed=False).update(processed=True):
                self.stdout.write(f"processed {count} visits")
            time.sleep(1)
