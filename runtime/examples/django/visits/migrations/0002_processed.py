from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("visits", "0001_initial"),)

    # With a default in the database, the old version can still add rows while the new one starts.
    operations = (migrations.AddField("Visit", "processed", models.BooleanField(db_default=False)),)
